"""Steps of an operator's ordinary work, by the commands of docs/guides/machines.md and docs/guides/upgrade.md."""

import json
import re
import secrets
import shlex
from pathlib import Path

from . import laws
from .cluster import Cluster
from .expectations import comes_to_serve, serving
from .machine import History, Machine
from .outcome import Broken, Law, attempts, require
from .script import step

OPTIONS = ("encrypted", "backup", "by-name", "cluster-cidr", "loopback")
SETTINGS: dict[str, dict[str, dict[str, object]]] = {
    "usual": {},
    "quota": {"store": {"quota-backend-bytes": 3_000_000_000}},
    "short-log": {"store": {"snapshot-count": 10, "snapshot-catchup-entries": 5}},
    "gate": {"apiserver": {"feature-gates": {"AllowUnsafeMalformedObjectDeletion": True}}},
    "other-cidr": {"controllers": {"cluster-cidr": "10.99.0.0/16"}},
    "misspelt": {"store": {"quota-backend-byte": 1}},
    "force-new-cluster": {"store": {"force-new-cluster": True}},
}


@step
def install(cluster: Cluster, release: str, *machines: Machine) -> None:
    """Replaces the program with the `old` or the `new` one."""
    require(cluster.program(release).exists(), "this script needs --old")
    for machine in machines:
        machine.program = cluster.program(release)


@step
def begin_founding(cluster: Cluster, machine: Machine, *options: str) -> None:
    """Like `found`, without waiting."""
    require(not cluster.members(), "there is a cluster already")
    require(set(options) <= set(OPTIONS), f"the options are {OPTIONS}")
    cluster.options = options
    (cluster.root / "backup.key").write_text(secrets.token_hex(32))

    machine.first_flags = cluster.backup_flags()
    if "loopback" not in options:
        machine.first_flags += ["--advertise", cluster.advertised(machine)]
    if "encrypted" in options:
        machine.first_flags += ["--encrypt-secrets"]
    if "cluster-cidr" in options:
        machine.first_flags += write_config(cluster, machine, "usual")

    machine.is_member = True
    cluster.names["m1"] = machine
    cluster.hosts["127.0.0.1"] = machine
    machine.start(*machine.first_flags)


@step
def found(cluster: Cluster, machine: Machine, *options: str) -> None:
    """The first `up`. Options: encrypted, backup, by-name, cluster-cidr, loopback."""
    begin_founding(cluster, machine, *options)
    serving(cluster)


@step
def advertise(cluster: Cluster, machine: Machine) -> None:
    """`member advertise`, for a member on loopback."""
    serving(cluster, machine)
    machine.succeed("member", "advertise", cluster.advertised(machine))


@step
def begin_joining(cluster: Cluster, machine: Machine) -> None:
    """Like `join`, without waiting."""
    require(not machine.is_member and machine.host.is_plugged, f"{machine} cannot join")
    serving(cluster)
    invitation = insist(cluster.serving_member(), "member", "token")

    machine.stop()
    if (machine.folder / "data").exists() or (machine.folder / "member").exists():
        machine.delete(machine.folder)
    type_invitation(cluster, machine, invitation)


@step
def finish_joining(cluster: Cluster, machine: Machine) -> None:
    """Types an interrupted join command again, also while the other machine cannot be reached yet."""
    for _ in attempts(pause_s=1):
        start_as_before(cluster, machine)
        if comes_to_serve(machine) or machine.is_running() or "cannot reach" not in machine.output():
            break
    serving(cluster)


def type_invitation(cluster: Cluster, machine: Machine, invitation: str) -> None:
    printed = re.search(r"binnacle up (--join .*)", invitation)
    if not printed:
        raise Broken(Law.COMMANDS, f"no join command in {invitation!r}")

    machine.first_flags = shlex.split(printed[1]) + cluster.backup_flags()
    if "by-name" in cluster.options:
        machine.first_flags += ["--advertise", machine.host_name]

    machine.is_member = True
    machine.is_lost = False
    machine.is_misplaced = False
    machine.history = History.SHARED
    machine.start(*machine.first_flags)


@step
def join(cluster: Cluster, *machines: Machine) -> None:
    """Each machine that is no member gets a token and joins. A folder that still has data is deleted first."""
    for machine in machines:
        if not machine.is_member:
            begin_joining(cluster, machine)
            serving(cluster, machine)
            cluster.listed_by(machine)
            check_token_is_hidden(cluster, machine)


def check_token_is_hidden(cluster: Cluster, machine: Machine) -> None:
    token = machine.first_flags[machine.first_flags.index("--token") + 1]
    is_old = machine.program.resolve() == cluster.program("old").resolve()
    if machine.process and not is_old and token in Path(f"/proc/{machine.process.pid}/cmdline").read_text():
        raise Broken(Law.COMMANDS, f"`ps` shows the token on {machine}")


@step
def start(_: Cluster, *machines: Machine) -> None:
    """Plain `binnacle up`, without waiting."""
    for machine in machines:
        require(machine.folder.exists(), f"{machine} has no folder")
        machine.start()


@step
def start_as_before(_: Cluster, *machines: Machine) -> None:
    """`binnacle up` with the flags of the first start, as in a unit file."""
    for machine in machines:
        require(machine.is_member and not machine.is_lost, f"{machine} is no member")
        machine.start(*machine.first_flags)


@step
def stop(_: Cluster, *machines: Machine) -> None:
    """SIGTERM."""
    for machine in machines:
        machine.stop()


@step
def upgrade(cluster: Cluster, *machines: Machine) -> None:
    """Restarts one after the other with the new program, each time until `doctor` succeeds there."""
    serving(cluster)
    for machine in machines:
        install(cluster, "new", machine)
        machine.stop()
        machine.start()
        if not any(laws.doctor(cluster, machine).status == 0 for _ in attempts(pause_s=1)):
            raise Broken(Law.DOCTOR, f"it does not succeed after the upgrade of {machine}")


@step
def remove(cluster: Cluster, machine: Machine) -> None:
    """`member remove`, typed on another member."""
    require(machine.is_member, f"{machine} is no member")
    other = cluster.serving_member(besides=machine)
    cluster.listed_by(other)
    insist(other, "member", "remove", cluster.name_of(machine), done="there is no member")
    machine.is_member = False


@step
def leave(cluster: Cluster, machine: Machine, kubeconfig_of: Machine | None = None) -> None:
    """`member leave`. With the kubeconfig of another machine it may refuse."""
    require(machine.is_member and len(cluster.members()) > 1, f"{machine} cannot leave")
    serving(cluster)

    if kubeconfig_of:
        copy = machine.disk.path / "copy.kubeconfig"
        copy.write_bytes((kubeconfig_of.folder / "admin.kubeconfig").read_bytes())
        machine.is_member = machine.type("member", "leave", variables={"KUBECONFIG": str(copy)}).status != 0
    if machine.is_member:
        insist(machine, "member", "leave")
        machine.is_member = False


@step
def rotate(cluster: Cluster, machine: Machine, key: str, *flags: str) -> None:
    """`rotate`, typed again until it succeeds."""
    serving(cluster)
    require(machine.is_member, f"{machine} is no member")
    insist(machine, "rotate", key, *flags, done="no rotation of")


@step
def interrupt_rotation(_: Cluster, machine: Machine, key: str, seconds: str) -> None:
    """`rotate --now`, which gets SIGTERM after that time."""
    machine.type("rotate", key, "--now", limit_s=float(seconds))


@step
def configure(cluster: Cluster, machine: Machine, setting: str) -> None:
    """Edits the --config of the next start: usual, quota, short-log, gate, other-cidr or misspelt."""
    machine.next_flags = write_config(cluster, machine, setting)


def write_config(cluster: Cluster, machine: Machine, setting: str) -> list[str]:
    usual = {"controllers": {"cluster-cidr": "10.244.0.0/16"}} if "cluster-cidr" in cluster.options else {}
    (machine.disk.path / "up.yaml").write_text(json.dumps({**usual, **SETTINGS[setting]}))
    machine.disk.sync()
    return ["--config", "up.yaml"]


def insist(machine: Machine, *arguments: str, done: str | None = None, answer: str = "") -> str:
    """Repeats a command, which an election can make fail. `done` is its error if an earlier attempt took effect."""
    for _ in attempts(pause_s=1):
        typed = machine.type(*arguments, answer=answer)
        if typed.status == 0 or (done and done in typed.output):
            return typed.output
    raise Broken(Law.COMMANDS, f"`binnacle {shlex.join(arguments)}` keeps failing on {machine}: {typed.output}")
