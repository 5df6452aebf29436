"""Runs a suite under `isolate` with a temporary directory, and removes what it leaves behind."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from .cgroups import control_groups
from .processes import Word
from .waiting import wait_until

HERE = Path(__file__).resolve().parent
ISOLATE = HERE / "isolate"
# The command after this prefix gets its own sandbox, which ends with the calling thread at the latest.
PREFIX: list[Word] = ["setpriv", "--pdeathsig=TERM", sys.executable, "-B", HERE / "cli.py", "run"]
STOP_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)


def enter(*needed: str) -> Path:
    """Runs this script again in a sandbox, unless it is in its own already. Returns the temporary directory."""
    if work := os.environ.pop("TESTBED_WORK", None):
        return Path(work)
    if needed and (absent := missing(needed)):
        sys.exit(f"this machine lacks: {', '.join(absent)}")
    sys.exit(run([sys.executable, "-Bu", *sys.argv]))


def missing(programs: Sequence[str]) -> list[str]:
    absent = [name for name in ["unshare", "nsenter", "ip", "mount", *programs] if not shutil.which(name)]
    return absent if os.geteuid() == 0 else ["root", *absent]


def run(command: Sequence[Word]) -> int:
    variables = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    with create_workspace() as work:
        # Upstream's binaries are built with coverage, and warn without GOCOVERDIR.
        variables |= dict.fromkeys(["TESTBED_WORK", "HOME", "TMPDIR", "GOCOVERDIR"], str(work))
        return subprocess.call(["setpriv", "--pdeathsig=KILL", ISOLATE, *command], env=variables)


@contextlib.contextmanager
def create_workspace() -> Iterator[Path]:
    """Yields a directory that is removed with its cgroups, also after a signal."""
    for number in STOP_SIGNALS:
        signal.signal(number, exit_once)
    work = Path(tempfile.mkdtemp(prefix="testbed.")).resolve()
    try:
        with control_groups(work):
            yield work
    finally:
        # Killed processes may still create files for a moment.
        wait_until(f"{work} is removed", lambda: subprocess.call(["rm", "-rf", "--one-file-system", work]) == 0, 10)


def exit_once(received: int, _frame: object) -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    sys.exit(128 + received)


def offer(binary: Path, work: Path, name: str = "binnacle") -> None:
    """Puts the binary on the PATH under this name."""
    (work / "bin").mkdir(exist_ok=True)
    (work / "bin" / name).symlink_to(binary.resolve(strict=True))
    os.environ["PATH"] = f"{work / 'bin'}:{os.environ['PATH']}"
