#!/usr/bin/env python3
"""Tests the test bed: hosts cannot change the real filesystem, and nothing outlives a sandbox. Needs root."""

import os
import select
import signal
import subprocess
import sys
import uuid
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from testbed import cgroups, disks, network, sandbox
from testbed.checks import finish, record
from testbed.machine import Machine
from testbed.processes import Word, call

DIRECTORIES = ["/", "/usr/bin", "/etc", "/root", "/var/lib", "/var/tmp", "/tmp", "/run", "/dev/shm", sandbox.HERE]
SOURCE = f'set -e; source "{sandbox.HERE}/lib.sh"'


def check_filesystem(work: Path) -> None:
    # This stands for a checkout or home directory on another filesystem.
    call("mount", "-t", "tmpfs", "tmpfs", "/var/tmp")
    existing = Path("/var/tmp/existing")
    existing.write_text("real")
    first, second = (Machine(f"h{n}", work, work, network.BRIDGE, f"10.123.0.{n}/24") for n in (2, 3))
    first.type(f"grep real {existing}; rm {existing}")
    record("a host deletes only its own copy", existing.exists() and second.type(f"cat {existing}") == "real")

    name = f"testbed-{uuid.uuid4()}"
    for path in (Path(str(directory), name) for directory in DIRECTORIES):
        try:
            first.type(f"echo own >{path}")
            is_hidden = not path.exists() and second.attempt(f"test -e {path}").returncode == 1
            record(f"a write to {path.parent} stays on its host", is_hidden)
        finally:
            path.unlink(missing_ok=True)

    first.cut_power()
    first.boot()
    record(
        "a reboot keeps files and empties /run", first.type(f"cat /usr/bin/{name}; test ! -e /run/{name}") == "own\n"
    )


def check_power_cut(work: Path) -> None:
    machine = Machine("disk", work, work, network.BRIDGE, "10.123.0.4/24")
    disk = disks.Disk(machine.home)
    # A host that boots later must not keep the disk mounted.
    Machine("later", work, work, network.BRIDGE, "10.123.0.5/24")
    machine.type("echo synced >file; sync -f file")
    disk.cut_power()
    machine.attempt("echo lost >file")
    disk.restore_power()
    record("a disk works again after a power cut", machine.type("cat file; touch new") == "synced\n")


def check_cleanup(name: str, wrapper: list[Word], by: signal.Signals | None) -> None:
    """The daemons inherit the pipe, so it closes only when all of them have exited."""
    script = f"""{SOURCE}; enter_sandbox; create_switch 10.123.0.1; add_host one 10.123.0.2
        setsid --fork sleep inf; on one setsid --fork sleep inf; echo "$work"; read -r status; exit "$status" """
    command = [*wrapper, *sandbox.PREFIX, "bash", "-c", script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as run:
        assert run.stdin and run.stdout
        work = Path(run.stdout.readline().decode().strip())
        traces = [work / "one", work, *cgroups.groups_of(work)]
        assert all(path.exists() for path in traces)
        if by:
            run.send_signal(by)
        else:
            run.stdin.write(b"7\n")
        assert run.wait(60) == (128 + by if by else 7)
        is_closed = bool(select.select([run.stdout], [], [], 60)[0]) and not run.stdout.read(1)
    record(f"no process, file or cgroup outlives {name}", is_closed and not any(path.exists() for path in traces))


def check_summaries(work: Path) -> None:
    shell = ["bash", "-c", f'{SOURCE}; work={work}; eval "$0"; finish']
    python = [sys.executable, "-Bc", "from checks import *; exec(sys.argv[1]); finish()"]
    for command, status, ending in [
        ([*shell, ":"], 1, "0 passed, 0 failed\n"),
        ([*shell, "step a; step b"], 0, "2 passed, 0 failed\n"),
        ([*shell, "step a; count_failure b"], 1, "1 passed, 1 failed\n"),
        ([*shell, "step a; patience_s=0 wait_until false 2>&1"], 1, "timed out waiting for: false\n"),
        ([*python, "pass"], 1, "0 passed, 0 failed\n"),
        ([*python, "record(); record(has_passed=False)"], 1, "1 passed, 1 failed\n"),
    ]:
        ran = subprocess.run(command, cwd=sandbox.HERE, capture_output=True, text=True, check=False)
        assert ran.returncode == status and ran.stdout.endswith(ending), ran
        record()


def main() -> None:
    os.environ["TMPDIR"] = "/tmp"
    work = sandbox.enter("pivot_root", "findmnt")
    check_cleanup("an exit", [], None)
    check_cleanup("SIGINT", [], signal.SIGINT)
    check_cleanup("SIGTERM to an outer `isolate`", [sandbox.ISOLATE], signal.SIGTERM)
    check_summaries(work)

    disks.keep_in_memory(work)
    network.create_switch(work)
    check_filesystem(work)
    if disks.has_loop_devices():
        check_power_cut(work)
    finish()


if __name__ == "__main__":
    main()
