"""Members of the store on small file systems, and calls to their JSON gateway."""

import base64
import http.client
import json
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from testbed.checks import Violation, require
from testbed.clusters import format_store_flags
from testbed.processes import Process, call, print_logs
from testbed.waiting import attempts, wait_until

MIB = 1 << 20
PATIENCE_S = 90
Json = dict[str, Any]
# The pauses are fixed because some conditions also generate the load.
until = partial(wait_until, limit_s=PATIENCE_S, pause_s=0.05)


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def put(key: bytes, value: bytes, lease: int = 0) -> Json:
    return {"key": encoded(key), "value": encoded(value), "lease": lease}


def below(prefix: bytes) -> Json:
    return {"key": encoded(prefix), "range_end": encoded(prefix + b"\xff")}


@dataclass
class Member:
    program: str
    number: int
    disk: Path
    disk_mib: int
    budget_mib: int
    flags: list[str] = field(default_factory=list)
    cluster: str = ""
    process: Process | None = None

    @property
    def name(self) -> str:
        return f"m{self.number}"

    @property
    def port(self) -> int:
        return 2379 + 10 * self.number

    @property
    def peer_url(self) -> str:
        return f"http://127.0.0.1:{self.port + 1}"

    @property
    def log(self) -> Path:
        return self.disk.with_suffix(".log")

    def mount(self) -> None:
        self.disk.mkdir()
        call("mount", "-t", "tmpfs", "-o", f"size={self.disk_mib}m", "small", self.disk)

    def unmount(self) -> None:
        self.kill()
        call("umount", self.disk)

    def start(self) -> None:
        flags = format_store_flags(f"http://127.0.0.1:{self.port}", self.peer_url, self.name, self.cluster)
        flags += [f"--data-dir={self.disk}/data", f"--memory-budget-bytes={self.budget_mib * MIB}"]
        self.process = Process([self.program, "store", *flags, *self.flags], self.log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
        self.process = None

    def signal(self, number: int) -> None:
        assert self.process
        self.process.send_signal(number)

    def check_alive(self) -> None:
        require(not self.process or self.process.is_running(), f"{self.name} does not end")

    def peak_mib(self, with_binary: bool = False) -> int:
        """By default without the pages of the program, which the kernel can drop."""
        assert self.process
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        kib = {line.split(":")[0]: int(line.split()[1]) for line in lines if line.endswith("kB")}
        return (kib["VmHWM"] - (0 if with_binary else kib["RssFile"])) // 1024

    def crowd(self, left_bytes: int) -> None:
        """Another program takes all of the disk but this much."""
        with (self.disk / "foreign").open("ab", buffering=0) as file:
            while (excess := shutil.disk_usage(self.disk).free - left_bytes) > 0:
                try:
                    file.write(bytes(min(excess, MIB)))
                except OSError:
                    return
                time.sleep(0.005)

    def make_room(self) -> None:
        os.remove(self.disk / "foreign")

    def send(self, path: str, body: Json) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_S)
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        return connection

    def call(self, path: str, body: Json | None = None) -> Json:
        """The answer, or the reason in the field `failed`."""
        self.check_alive()
        try:
            response = self.send(path, body or {}).getresponse()
            answer: Json = json.load(response)
        except (OSError, http.client.HTTPException) as error:
            return {"failed": repr(error)}
        return answer if response.status == 200 else {"failed": answer["message"]}

    def insist(self, path: str, body: Json | None = None, done_if: str | None = None) -> Json:
        """Repeats a call through elections. The error `done_if` means that an earlier attempt took effect."""
        for _ in attempts(PATIENCE_S, 0.05):
            reason = (answer := self.call(path, body)).get("failed")
            if not reason or (done_if and done_if in reason):
                return answer
        raise Violation(f"{self.name} answers {path}, not with: {reason}")

    def errors(self) -> str:
        return " ".join(self.insist("maintenance/status").get("errors", []))

    def has_alarm(self) -> bool:
        return "NOSPACE" in self.errors()

    def leads(self) -> bool:
        status = self.insist("maintenance/status")
        return bool(status.get("leader") == status["header"]["member_id"])

    def count(self, prefix: bytes) -> int:
        return int(self.insist("kv/range", below(prefix) | {"count_only": True}).get("count", 0))

    def revision(self) -> int:
        return int(self.insist("kv/range", {"key": encoded(b"-")})["header"]["revision"])


@contextmanager
def run_cluster(program: str, sizes_mib: list[tuple[int, int]], *flags: str) -> Iterator[list[Member]]:
    """Starts a member for each pair of disk size and memory budget. Size 0 stands for the disk of TMPDIR."""
    with tempfile.TemporaryDirectory(prefix="limits-") as folder:
        members = [Member(program, at, Path(folder, f"m{at}"), *sizes) for at, sizes in enumerate(sizes_mib)]
        peers = ",".join(f"{member.name}={member.peer_url}" for member in members)
        try:
            for member in members:
                member.cluster, member.flags = peers, list(flags)
                if member.disk_mib:
                    member.mount()
                member.start()
            for member in members:
                member.insist("kv/put", put(b"ready", b""))
            yield members
        except (Violation, TimeoutError):
            print_logs(Path(folder))
            raise
        finally:
            for member in members:
                member.kill()
                if member.disk.is_mount():
                    member.unmount()
