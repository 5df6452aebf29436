"""The machines of a drill, the clients that write to them, and the ledger of acknowledged writes."""

import itertools
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from . import client
from .machine import History, Machine, note
from .outcome import Broken, Law, attempts, require

LABELS = tuple("abcdef")
WRITE_PAUSE_S = 2.0


class Cluster:
    def __init__(self, root: Path, logs: Path) -> None:
        self.root = root
        self.logs = logs
        self.network = "192.168.7"
        self.host_numbers = itertools.count(2)
        self.machines: dict[str, Machine] = {}
        # The machine of each address and host name, also of former ones.
        self.hosts: dict[str, Machine] = {}
        # The machine of each member's name.
        self.names: dict[str, Machine] = {}

        self.options: tuple[str, ...] = ()
        self.backup_id = ""
        self.write_numbers = itertools.count(1)
        # The revision of each acknowledged write that must not be lost.
        self.ledger: dict[str, int] = {}
        # The writes in each snapshot and each copy of a folder.
        self.saved: dict[Path, set[str]] = {}

    def machine(self, label: str) -> Machine:
        """Builds the machine when a script first names it."""
        if label not in self.machines:
            machine = Machine(self.root, self.logs, label, self.new_address(), self.program("new"))
            self.machines[label] = machine
            self.publish_address(machine)
            threading.Thread(target=self.keep_writing, args=[machine], daemon=True).start()
        return self.machines[label]

    def program(self, release: str) -> Path:
        return self.root / release / "binnacle"

    def new_address(self) -> str:
        return f"{self.network}.{next(self.host_numbers)}"

    def publish_address(self, machine: Machine) -> None:
        self.hosts |= {machine.host.address: machine, machine.host_name: machine}
        lines = [f"{each.host.address} {each.host_name}\n" for each in self.machines.values()]
        (self.root / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))

    def advertised(self, machine: Machine) -> str:
        return machine.host_name if "by-name" in self.options else machine.host.address

    def backup_flags(self) -> list[str]:
        if "backup" not in self.options:
            return []
        return ["--backup-to", str(self.root / "backup"), "--backup-key-file", str(self.root / "backup.key")]

    def members(self) -> list[Machine]:
        """The machines that should be members, after all that the operator has typed."""
        return [machine for machine in self.machines.values() if machine.is_member]

    def working(self) -> list[Machine]:
        """The members that have no reason not to serve."""
        running = [each for each in self.members() if each.is_running() and each.host.is_plugged]
        running = [each for each in running if not each.has_ended_by_itself()]
        return [each for each in running if not (each.is_damaged or each.is_misplaced or each.has_wrong_clock())]

    def has_majority(self) -> bool:
        return 2 * len(self.working()) > len(self.members())

    def serving_member(self, besides: Machine | None = None) -> Machine:
        candidates = [machine for machine in self.working() if machine is not besides]
        require(candidates and self.has_majority(), "no majority runs")

        for _ in attempts():
            for machine in candidates:
                if serves(machine):
                    return machine
        raise Broken(Law.COMMANDS, f"a majority runs, but none of {candidates} serves")

    def listed_by(self, machine: Machine) -> list[Machine]:
        """Asks a member for the members, and learns their names."""
        rows = (client.api(machine, "/binnacle/v1/members") or {}).get("members", [])
        listed = {row.get("name") or row["id"]: urlsplit(row.get("peer", "")).hostname for row in rows}
        known = {name: self.hosts[host] for name, host in listed.items() if host in self.hosts}

        self.names = {name: each for name, each in self.names.items() if each not in known.values()} | known
        return list(known.values())

    def name_of(self, machine: Machine) -> str:
        names = [name for name, each in self.names.items() if each is machine]
        require(names, f"{machine} has never been a member")
        return names[-1]

    def write(self, machine: Machine) -> bool:
        name = f"write-{next(self.write_numbers)}-through-{machine}"
        created = client.api(machine, client.SECRETS, {"metadata": {"name": name}, "stringData": {"name": name}})
        if created:
            self.ledger[name] = int(created["metadata"]["resourceVersion"])
        return created is not None

    def keep_writing(self, machine: Machine) -> None:
        while True:
            time.sleep(WRITE_PAUSE_S)
            if machine.history is History.SHARED:
                self.write(machine)

    def go_on_with(self, survivor: Machine, kept: set[str]) -> None:
        """A command has said that only these writes are safe, in a cluster of one."""
        note(f"  {len(self.ledger.keys() - kept)} of {len(self.ledger)} writes may be lost")
        self.ledger = {name: revision for name, revision in self.ledger.items() if name in kept}

        for machine in self.members():
            machine.is_member = False
            machine.history = History.LEFT_BEHIND
        survivor.is_member = True
        survivor.is_damaged = False
        survivor.is_misplaced = False
        survivor.history = History.SHARED
        survivor.first_flags = []


def serves(machine: Machine) -> bool:
    return machine.is_ready() and client.api(machine, f"{client.SECRETS}?limit=1") is not None


def ask_all(machines: list[Machine], ask: Callable[[Machine], Any]) -> dict[Machine, Any]:
    """The answers of those that answer. Members without a majority wait at the same time."""
    with ThreadPoolExecutor(len(LABELS)) as pool:
        answers = zip(machines, pool.map(ask, machines), strict=True)
        return {machine: answer for machine, answer in answers if answer}
