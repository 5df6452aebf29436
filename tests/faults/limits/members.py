"""Members of the store on small file systems, and calls to their JSON gateway."""

import base64
import http.client
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

MIB = 1 << 20
PATIENCE_S = 90
Json = dict[str, Any]


class Violation(Exception):
    """The store broke a law."""


def require(holds: object, law: str) -> None:
    if not holds:
        raise Violation(law)


def until(law: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        require(time.monotonic() < deadline, law)
        time.sleep(0.05)


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def put(key: bytes, value: bytes, lease: int = 0) -> Json:
    return {"key": encoded(key), "value": encoded(value), "lease": lease}


def isolate() -> None:
    """Runs this script again in network and mount namespaces of its own, unless it is in them."""
    if "LIMITS_ISOLATED" not in os.environ:
        os.environ["LIMITS_ISOLATED"] = "1"
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, "-Bu", *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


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
    process: subprocess.Popen[bytes] | None = None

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
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={self.disk_mib}m", "small", self.disk], check=True)

    def unmount(self) -> None:
        self.kill()
        subprocess.run(["umount", self.disk], check=True)

    def start(self) -> None:
        url = f"http://127.0.0.1:{self.port}"
        command = [self.program, "store", f"--name={self.name}", f"--data-dir={self.disk}/data", *self.flags]
        command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        command += [f"--listen-peer-urls={self.peer_url}", f"--initial-advertise-peer-urls={self.peer_url}"]
        command += [f"--memory-budget-bytes={self.budget_mib * MIB}"]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None

    def signal(self, number: int) -> None:
        assert self.process
        self.process.send_signal(number)

    def check_alive(self) -> None:
        require(not self.process or self.process.poll() is None, f"{self.name} does not end")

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
        deadline = time.monotonic() + PATIENCE_S
        while reason := (answer := self.call(path, body)).get("failed"):
            if done_if and done_if in reason:
                break
            require(time.monotonic() < deadline, f"{self.name} answers {path}, not with: {reason}")
            time.sleep(0.05)
        return answer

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
                member.flags = [f"--initial-cluster={peers}", *flags]
                if member.disk_mib:
                    member.mount()
                member.start()
            for member in members:
                member.insist("kv/put", put(b"ready", b""))
            yield members
        except Violation:
            for member in members:
                print(f"--- {member.name}", *member.log.read_text().splitlines()[-12:], sep="\n")
            raise
        finally:
            for member in members:
                member.kill()
                if member.disk.is_mount():
                    member.unmount()
