"""One machine: its `binnacle up`, the commands that are typed on it, and what the drill knows about its folder."""

import dataclasses
import enum
import os
import shlex
import subprocess
import sysconfig
import threading
import time
from pathlib import Path

from testbed.clusters import READY
from testbed.disks import Disk
from testbed.machine import Machine as Host
from testbed.network import BRIDGE
from testbed.processes import Process, Word, call

from .outcome import PATIENCE_S, Broken, Law, require

FAKETIME = Path(f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}/faketime/libfaketimeMT.so.1")
BEGAN = time.monotonic()
# RestartSec of the package's unit.
RESTART_PAUSE_S = 5


class History(enum.Enum):
    """Whose data a machine may serve."""

    # The cluster's, or none.
    SHARED = enum.auto()
    # A recovery or a restore went on without this machine.
    LEFT_BEHIND = enum.auto()
    # The operator has asked for another cluster on this machine.
    OWN = enum.auto()


@dataclasses.dataclass
class Typed:
    status: int
    output: str


def note(text: str) -> None:
    """Adds to the transcript."""
    print(f"{time.monotonic() - BEGAN:6.1f} {text.rstrip()}".replace("\n", "\n" + " " * 13), flush=True)


class Machine:
    def __init__(self, root: Path, logs: Path, label: str, address: str, program: Path) -> None:
        self.label = label
        self.program = program
        self.host = Host(label, root, logs, BRIDGE, f"{address}/24")
        self.host.share_hosts_file()
        self.disk = Disk(self.host.home)
        self.folder = self.disk.path / "binnacle-data"
        self.clock = root / f"{label}.clock"
        self.right_offset = "+0"
        self.log = logs / f"{label}.log"
        self.log.write_text("")

        self.process: Process | None = None
        self.output_offset = 0
        # Held while `process` is replaced, by a step or by the supervisor.
        self.process_lock = threading.Lock()
        # The output of the run after which the supervisor last restarted the member.
        self.failed_output = ""
        self.restarts = 0
        self.started_at = 0.0
        # Of the command that founded or joined, as a unit file would repeat them.
        self.first_flags: list[str] = []
        # For the next start only.
        self.next_flags: list[str] = []

        self.is_member = False
        self.is_lost = False
        # Its folder was changed by hand, and it has not served since.
        self.is_damaged = False
        # Its folder belongs to another address.
        self.is_misplaced = False
        self.history = History.SHARED
        # The writes that its folder is known to have.
        self.held: set[str] = set()

    def __repr__(self) -> str:
        return self.label

    @property
    def host_name(self) -> str:
        return f"{self.label}.drill.test"

    def is_running(self) -> bool:
        process = self.process
        return process is not None and process.is_running()

    def has_ended_by_itself(self) -> bool:
        """Also true while the supervisor restarts it in vain."""
        is_retrying = bool(self.failed_output) and not self.is_ready()
        return self.process is not None and (not self.is_running() or is_retrying)

    def read_failure(self) -> str:
        with self.process_lock:
            return self.failed_output if self.is_running() else self.output()

    def stop_restarting(self) -> None:
        """An operator stops a failing service before repairing or starting it."""
        if self.has_ended_by_itself():
            self.kill()

    def is_ready(self) -> bool:
        return self.is_running() and READY in self.output()

    def has_wrong_clock(self) -> bool:
        return self.clock.exists() and self.clock.read_text() != self.right_offset

    def set_clock(self, offset: str) -> None:
        require(FAKETIME.exists(), "libfaketime is not installed")
        new = self.clock.with_suffix(".new")
        new.write_text(offset)
        new.replace(self.clock)

    def output(self) -> str:
        """Of the last start."""
        return self.log.read_bytes()[self.output_offset :].decode(errors="replace")

    def start(self, *flags: str) -> None:
        self.stop_restarting()
        require(not self.is_running(), f"{self} runs already")
        arguments = ["up", *flags, *self.next_flags]
        self.next_flags = []
        self.started_at = time.monotonic()
        note(f"  {self}$ binnacle {shlex.join(arguments)} &")
        with self.process_lock:
            self.failed_output = ""
            self.spawn(arguments)

    def spawn(self, arguments: list[str]) -> None:
        with self.log.open("a") as log:
            print(f"--- {time.monotonic() - BEGAN:.1f} s: {shlex.join(arguments)}", file=log, flush=True)
        self.process = Process(self.command(arguments), self.log)
        self.output_offset = self.process.offset
        threading.Thread(target=self.supervise, args=[self.process, arguments], daemon=True).start()

    def supervise(self, process: Process, arguments: list[str]) -> None:
        """Restarts a member that exits, as systemd does, unless a step has stopped it."""
        while process.is_running():
            time.sleep(0.2)
        time.sleep(RESTART_PAUSE_S)
        with self.process_lock:
            if self.process is process:
                note(f"  the supervisor restarts {self}")
                self.failed_output = self.output()
                self.spawn(arguments)
                self.restarts += 1

    def take_process(self) -> Process | None:
        with self.process_lock:
            process, self.process = self.process, None
        return process

    def stop(self) -> None:
        if process := self.take_process():
            try:
                process.stop(limit_s=PATIENCE_S)
            except subprocess.TimeoutExpired:
                raise Broken(Law.COMMANDS, f"{self} does not end on SIGTERM") from None

    def kill(self) -> None:
        if process := self.take_process():
            process.kill()

    def delete(self, path: Path) -> None:
        """Deletes the folder, or a part of it."""
        self.stop_restarting()
        require(not self.is_running(), f"{self} still runs")
        require(path.resolve().is_relative_to(self.folder.resolve()), f"{path} is outside of the folder")
        call("rm", "-rf", path)
        self.disk.sync()
        self.forget_data()

    def forget_data(self) -> None:
        self.held = set()
        self.history = History.SHARED
        self.is_damaged = True

    def type(
        self, *arguments: str, limit_s: float = PATIENCE_S, variables: dict[str, str] | None = None, answer: str = ""
    ) -> Typed:
        """Runs `binnacle`, and interrupts it after the limit. It has a terminal only if there is an answer."""
        if arguments[0] == "recover" or arguments[:2] == ("member", "reset"):
            self.stop_restarting()

        command = self.command(list(arguments), "timeout", "--kill-after=5", str(limit_s), **(variables or {}))
        keyboard, terminal = os.openpty()
        os.write(keyboard, f"{answer}\n".encode())

        stdin = terminal if answer else subprocess.DEVNULL
        ended = subprocess.run(
            command, stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        os.close(keyboard)
        os.close(terminal)

        shown = [line for line in ended.stdout.splitlines() if not line.startswith("ok ")]
        note("\n".join([f"  {self}$ binnacle {shlex.join(arguments)} -> {ended.returncode}", *shown]))
        return Typed(ended.returncode, ended.stdout)

    def succeed(self, *arguments: str) -> str:
        typed = self.type(*arguments)
        if typed.status != 0:
            raise Broken(Law.COMMANDS, f"`binnacle {shlex.join(arguments)}` fails on {self}: {typed.output}")
        return typed.output

    def command(self, arguments: list[str], *wrapper: str, **variables: str) -> list[Word]:
        variables = {"HOME": str(self.disk.path), "PATH": str(self.program.parent), **variables}
        if self.clock.exists():
            variables |= {
                "LD_PRELOAD": str(FAKETIME),
                "FAKETIME_TIMESTAMP_FILE": str(self.clock),
                "FAKETIME_CACHE_DURATION": "1",
                "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            }

        assignments = [f"{name}={value}" for name, value in variables.items()]
        return [*self.host.prefix, *wrapper, "env", "-i", "-C", variables["HOME"], *assignments, "binnacle", *arguments]
