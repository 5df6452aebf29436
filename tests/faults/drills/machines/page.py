"""Types the commands of docs/guides/disaster-recovery.md as they are written, and compares their outputs.

Each command ends with a comment such as `# on m2, m3`. Words in capitals are placeholders.
"""

import re
import shlex

from guide_sections import read_blocks
from pages import missing_line
from testbed.processes import call

from .advice import record_effect, type_command
from .cluster import Cluster
from .expectations import serving
from .machine import Machine, note
from .operations import insist, type_invitation
from .outcome import Broken, Law, require
from .script import step

LABELS = {"m1": "a", "m2": "b", "m3": "c"}


@step
def type_page(cluster: Cluster, heading: str) -> None:
    """Types the commands below that heading of the page on disaster recovery. Its m1, m2 and m3 are a, b and c."""
    placeholders = {"TARGET": str(cluster.root / "backup"), "KEY_FILE": str(cluster.root / "backup.key")}

    for block in read_blocks("disaster-recovery", heading):
        lines = block.commands.replace("\\\n", "").splitlines()
        output = "\n".join(type_line(cluster, line, placeholders) for line in lines)
        if missing := missing_line(block.prints, output):
            raise Broken(Law.COMMANDS, f"disaster-recovery.md:{block.line} did not print {missing!r}:\n{output}")


def type_line(cluster: Cluster, line: str, placeholders: dict[str, str]) -> str:
    """Returns the output of all machines. A printed join command sets the placeholders URL and TOKEN."""
    command, _, comment = line.partition("# on ")
    require(comment, f"`{line}` names no machine")

    output = ""
    for name in comment.split(", "):
        machine = cluster.machine(LABELS[name])
        placeholders["ADDRESS"] = cluster.advertised(machine)
        output += type_on(cluster, machine, [placeholders.get(word, word) for word in shlex.split(command)])
    if invitation := re.search(r"--join (?P<URL>\S+) --token (?P<TOKEN>\S+)", output):
        placeholders.update(invitation.groupdict())
    return output


def type_on(cluster: Cluster, machine: Machine, words: list[str]) -> str:
    """Returns the output. Unlike a command of an advice, each one must succeed."""
    output = ""
    match words:
        case ["binnacle", "up", "--join", *_]:
            type_invitation(cluster, machine, shlex.join(words))
            serving(cluster, machine)
        case ["binnacle", "up", *_] | ["timedatectl", *_]:
            require(type_command(cluster, machine, machine, words), f"`{shlex.join(words)}` is needless on {machine}")
        case ["binnacle", "member", "token", *_]:
            output = insist(machine, *words[1:])
        case ["binnacle", "backup", "restore", *_]:
            output = machine.succeed(*words[1:])
            machine.is_lost = False
            cluster.go_on_with(machine, cluster.saved[cluster.root / "backup"])
        case ["binnacle", *arguments]:
            output = insist(machine, *arguments, answer="yes")
            record_effect(cluster, machine, machine, arguments, output)
        case ["find", "binnacle-data/pki", *_]:
            note(f"  {machine}$ {shlex.join(words)}")
            call("env", "-C", machine.disk.path, *words)
        case _:
            raise Broken(Law.COMMANDS, f"the operator cannot type `{shlex.join(words)}`")
    return output
