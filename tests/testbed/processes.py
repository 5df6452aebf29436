"""Runs commands, in the foreground or in the background with a log."""

import contextlib
import os
import re
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .waiting import PATIENCE_S, wait_until

Word = str | Path


def call(*command: Word) -> str:
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True)


def list_children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def print_logs(directory: Path) -> None:
    for log in sorted(directory.glob("*.log")):
        print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-15:], sep="\n")


class Process:
    """A background command that appends to a log. The options are those of Popen."""

    def __init__(self, command: Sequence[Word], log: Path, **options: Any) -> None:
        self.log = log
        self.is_on_host = command[0] == "nsenter"
        with log.open("ab") as output:
            self.offset = output.tell()
            self.entry = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options)

    @property
    def pid(self) -> int:
        """On a host, `entry` is nsenter, which forks the command and mirrors its status."""
        if not self.is_on_host:
            return self.entry.pid
        wait_until("nsenter has forked", lambda: not self.is_running() or list_children(self.entry.pid))
        return next(iter(list_children(self.entry.pid)), self.entry.pid)

    def output(self) -> str:
        return self.log.read_bytes()[self.offset :].decode(errors="replace")

    def is_running(self) -> bool:
        return self.entry.poll() is None

    def wait_for_match(self, pattern: str, limit_s: float = PATIENCE_S) -> str | None:
        """Returns the first match in the output, or None if the process exits without one."""
        search = re.compile(pattern).search
        wait_until(f"{self.log} has {pattern!r}", lambda: search(self.output()) or not self.is_running(), limit_s, 0.05)
        return found[0] if (found := search(self.output())) else None

    def wait_for(self, text: str) -> None:
        if self.wait_for_match(re.escape(text)) is None:
            raise ChildProcessError(f"{self.log} lacks {text!r}, and its process has exited:\n{self.output()}")

    def send_signal(self, number: int) -> None:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if self.is_running():
                os.kill(self.pid, number)

    def freeze(self) -> None:
        self.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.entry.pid, os.WSTOPPED | os.WNOWAIT)

    def thaw(self) -> None:
        self.entry.send_signal(signal.SIGCONT)

    def stop(self, by: signal.Signals = signal.SIGTERM, limit_s: float = 180) -> None:
        self.send_signal(by)
        self.entry.wait(limit_s)

    def kill(self) -> None:
        self.stop(signal.SIGKILL)


class Processes:
    """Servers that must run until the end of a suite."""

    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, command: Sequence[Word]) -> int:
        log = self.logs / f"{name}.log"
        log.unlink(missing_ok=True)
        self.running[name] = Process(command, log).entry
        return self.running[name].pid

    def require_running(self) -> None:
        for name, process in self.running.items():
            if process.poll() is not None:
                raise RuntimeError(f"{name} ended with {process.returncode}; see {self.logs / name}.log")

    def wait_for(self, *command: Word) -> None:
        """Repeats the command until it succeeds."""

        def succeeds() -> bool:
            self.require_running()
            return subprocess.run(command, capture_output=True, check=False).returncode == 0

        wait_until(f"`{' '.join(map(str, command))}` succeeds", succeeds)
