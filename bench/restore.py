#!/usr/bin/env python3
"""Restores a continuous backup, beside `etcdutl snapshot restore` of the same data: time and peak memory.

The values are JSON objects of 4 KiB that differ in some fields, so they compress about as Kubernetes' objects do.
"""

import argparse
import base64
import json
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

from testbed.waiting import wait_until

URL = "http://127.0.0.1:21000"
VALUE_BYTES = 4096
PUTS_AT_ONCE = 128


def value() -> bytes:
    fields = {f"annotations.example.com/setting-{number}": "the same in all objects" for number in range(50)}
    text = json.dumps({"uid": os.urandom(400).hex(), **fields})
    return text.ljust(VALUE_BYTES).encode()


def fill(megabytes: int) -> int:
    """Returns the revision."""
    for first in range(0, (megabytes << 20) // VALUE_BYTES, PUTS_AT_ONCE):
        pairs = [(f"/objects/{number:09}".encode(), value()) for number in range(first, first + PUTS_AT_ONCE)]
        puts = [
            {"key": base64.b64encode(key).decode(), "value": base64.b64encode(text).decode()} for key, text in pairs
        ]
        body = json.dumps({"success": [{"request_put": put} for put in puts]}).encode()
        with urllib.request.urlopen(f"{URL}/v3/kv/txn", body) as answer:
            revision = int(json.load(answer)["header"]["revision"])
    return revision


def wait_for_backup(revision: int) -> None:
    def has_revision() -> bool:
        with urllib.request.urlopen(f"{URL}/metrics") as answer:
            found = re.search(r"^binnacle_backup_revision (\d+)", answer.read().decode(), re.MULTILINE)
        return found is not None and int(found[1]) >= revision

    wait_until("the backup is complete", has_revision, limit_s=3600, pause_s=0.2, ignoring=(OSError,))


def measure(command: list[str]) -> tuple[float, float]:
    """Seconds until the folder is on the disk, and MiB."""
    os.sync()
    began = time.monotonic()
    process = subprocess.Popen([*command, "--data-dir=restored"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    os.sync()
    seconds = time.monotonic() - began

    assert status == 0, command
    shutil.rmtree("restored")
    return seconds, usage.ru_maxrss / 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binnacle", type=os.path.abspath)
    parser.add_argument("etcdutl", type=os.path.abspath)
    parser.add_argument("--megabytes", type=int, default=2048)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        flags = [f"--{flag}={URL}" for flag in ("listen-client-urls", "advertise-client-urls")]
        flags += ["--listen-peer-urls=http://127.0.0.1:0", f"--quota-backend-bytes={8 << 30}", "--backup-to=backup"]
        with subprocess.Popen([options.binnacle, "store", "--log-level=error", *flags]) as store:
            try:
                wait_for_backup(1)
                wait_for_backup(fill(options.megabytes))
                save = [options.binnacle, "ctl", f"--endpoints={URL}", "snapshot", "save", "etcd.db"]
                subprocess.run(save, check=True, capture_output=True)
            finally:
                store.terminate()

        for kind in ("parts", "segments"):
            sizes = [path.stat().st_size for path in Path("backup").glob(f"*/{kind}/*")]
            print(f"{kind}: {len(sizes)} files, {sum(sizes) >> 20} MiB")

        commands = [
            [options.binnacle, "backup", "restore", "backup"],
            [options.etcdutl, "snapshot", "restore", "etcd.db"],
        ]
        rounds = [[measure(command) for command in commands] for _ in range(options.rounds)]
        for name, runs in zip(("binnacle", "etcdutl"), zip(*rounds, strict=True), strict=True):
            seconds, mebibytes = map(statistics.median, zip(*runs, strict=True))
            print(f"{name}: {seconds:.1f} s, {mebibytes:.0f} MiB")


if __name__ == "__main__":
    main()
