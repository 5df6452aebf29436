"""A store of one member whose wall clock can be set, and a client that remembers each of its states."""

import base64
import glob
import json
import os
import re
import signal
import urllib.request
from pathlib import Path
from typing import Any

from seeds import until
from testbed.processes import Process

Keys = dict[str, str]
FAKETIME = "/usr/lib/*/faketime/libfaketimeMT.so.1"


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def set_clock(offset_s: int) -> None:
    Path("clock.new").write_text(f"{offset_s:+}\n")
    os.replace("clock.new", "clock")


class Member:
    def __init__(self, program: str, folder: str, port: int, *flags: str) -> None:
        self.url = f"http://127.0.0.1:{port}"
        urls = [f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"]
        peer = f"--listen-peer-urls=http://127.0.0.1:{port + 1}"
        clock = {
            "LD_PRELOAD": glob.glob(FAKETIME)[0],
            "FAKETIME_TIMESTAMP_FILE": os.path.abspath("clock"),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }

        command = [program, "store", f"--data-dir={folder}", "--log-level=warn", *urls, peer, *flags]
        self.process = Process(command, Path(f"{port}.log"), env=os.environ | clock)
        until("the start", self.revision, pause_s=0.1)

    def stop(self, how: signal.Signals) -> None:
        self.process.stop(how)

    def call(self, path: str, **body: object) -> Any:
        with urllib.request.urlopen(f"{self.url}/v3/{path}", json.dumps(body).encode(), timeout=60) as answer:
            return json.load(answer)

    def revision(self) -> int:
        return int(self.call("kv/range", key=encoded("none"))["header"]["revision"])

    def keys(self) -> Keys:
        found = self.call("kv/range", key=encoded("\0"), range_end=encoded("\0")).get("kvs", [])
        return {base64.b64decode(kv["key"]).decode(): base64.b64decode(kv["value"]).decode() for kv in found}

    def wait_for_backup(self, revision: int) -> None:
        until(f"the backup has revision {revision}", lambda: self.backup()["revision"] >= revision, pause_s=0.1)

    def backup(self) -> dict[str, float]:
        """Its metrics, without the prefix."""
        with urllib.request.urlopen(f"{self.url}/metrics", timeout=60) as answer:
            lines = re.findall(r"^binnacle_backup_(\w+) (\S+)", answer.read().decode(), re.MULTILINE)
        return {name: float(value) for name, value in lines}
