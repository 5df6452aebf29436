#!/usr/bin/env python3
"""`binnacle top` in a pseudo terminal: top.py BINARY

It must fill the screen, show a new pod by itself, follow the size of the terminal, and leave everything as it was after `q`
and after Ctrl-C. Needs kubectl.
"""

import fcntl
import os
import pathlib
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import termios

from testbed import sandbox
from testbed.checks import finish, record
from testbed.clusters import start_control_plane
from testbed.waiting import attempts

WAIT_S = 60


class Terminal:
    """A program in a terminal of its own, and what it has written there."""

    def __init__(self, command: list[str], rows: int, columns: int) -> None:
        ours, theirs = pty.openpty()
        self.master, self.slave, self.output = ours, theirs, b""
        self.resize(rows, columns)
        self.before = termios.tcgetattr(theirs)
        self.process = subprocess.Popen(
            command,
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            preexec_fn=self.control,  # noqa: PLW1509 (there are no threads)
            start_new_session=True,
        )

    def control(self) -> None:
        fcntl.ioctl(self.slave, termios.TIOCSCTTY, 0)

    def resize(self, rows: int, columns: int) -> None:
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def read(self) -> None:
        while select.select([self.master], [], [], 0.05)[0]:
            self.output += os.read(self.master, 1 << 16)

    def frame(self) -> list[str]:
        """The lines that were drawn last."""
        last = self.output.decode(errors="replace").rsplit("\x1b[H", 1)[-1]
        return re.sub(r"\x1b\[[?\d;]*[A-Za-z]|\r", "", last).split("\n")

    def wait_for(self, text: str) -> list[str]:
        for _ in attempts(WAIT_S):
            self.read()
            if any(text in line for line in self.frame()) and self.output.endswith(b"\x1b[J"):
                return self.frame()
        raise AssertionError(f"not shown in {WAIT_S} s: {text}\n" + "\n".join(self.frame()))

    def end(self, key: bytes) -> None:
        os.write(self.master, key)
        status = self.process.wait(WAIT_S)
        self.read()
        assert status == 0, f"status {status}"
        assert self.output.endswith(b"\x1b[?25h\x1b[?1049l"), self.output[-80:]
        assert termios.tcgetattr(self.slave) == self.before, "the terminal's modes have changed"
        record(f"a session that ends with {key!r}")


def main() -> None:
    binary = sys.argv[1]
    data = sandbox.enter() / "data"
    server = start_control_plane(binary, data, "--nodes=2", "--api=0", "--store=0", "--peer=0")
    store = server.wait_for_match(r"(?m)(?<=store )\S+:\d+$")
    assert store, server.output()
    check(binary, data / "admin.kubeconfig", store)
    finish()


def check(binary: str, kubeconfig: pathlib.Path, store: str) -> None:
    command = [binary, "top", "--kubeconfig", str(kubeconfig), "--endpoints", store]
    top = Terminal(command, 30, 100)
    lines = top.wait_for("2 nodes")
    assert len(lines) == 30 and any(line.startswith("m1 ") and " leader " in line for line in lines), lines
    run = ["kubectl", "--kubeconfig", str(kubeconfig), "run", "app", "--image=registry.example/app"]
    subprocess.run(run, check=True, stdout=subprocess.DEVNULL)
    top.wait_for("pod default/app is Running")
    top.resize(24, 60)
    top.process.send_signal(signal.SIGWINCH)
    for _ in attempts(WAIT_S):
        top.read()
        if len(top.frame()) == 24:
            break
    assert len(top.frame()) == 24 and max(map(len, top.frame())) <= 60, top.frame()
    top.end(b"q")
    again = Terminal(command, 30, 100)
    again.wait_for("2 nodes")
    again.end(b"\x03")


if __name__ == "__main__":
    main()
