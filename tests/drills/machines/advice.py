"""An operator who knows only what `doctor` and a refusing `up` print, and types it.

Only `binnacle` is really run. The operator imitates `timedatectl`; any other program in an advice breaks the law.
"""

import dataclasses
import re
import shlex

from . import laws
from .cluster import Cluster
from .expectations import settle
from .machine import Machine, note
from .operations import join, type_invitation
from .outcome import PATIENCE_S, Broken, Law, attempts
from .recovery import accept_recovery
from .script import step

PROBLEM = re.compile(r"^PROBLEM +(.*)((?:\n +.*)*)", re.MULTILINE)
IF_LOST = re.compile(r"\b[Ii]f [^`.;:]*\blost\b")
INSTRUCTION = re.compile(r"`(?P<command>[^`]+)`|\b[Oo]n (?P<place>m\d+|a member|another member)|\b(?P<stop>[Ss]top)\b")


@dataclasses.dataclass
class Advice:
    text: str
    printed_on: Machine
    # The machine that it is about.
    subject: Machine


@step
def heal(cluster: Cluster, *wanted: Machine) -> None:
    """Plugs all cables in, and follows advice until the cluster is sound. Then those that are no members join."""
    for machine in cluster.machines.values():
        machine.port.set_plugged(True)
    follow_until_sound(cluster)

    if not all(machine.is_member for machine in wanted):
        join(cluster, *wanted)
        follow_until_sound(cluster)


def follow_until_sound(cluster: Cluster) -> None:
    previous = None
    for _ in attempts(pause_s=1, limit_s=2 * PATIENCE_S):
        defect = laws.observed_defect(cluster)
        workplace = laws.workplace(cluster)
        typed = laws.doctor(cluster, workplace)
        if typed.status == 0 and defect is None:
            return

        # The operator looks twice, because members may still be starting.
        advice = of_refusals(cluster) or of_doctor(cluster, workplace, typed.output)
        if advice != previous:
            previous = advice
            continue

        if any(follow(cluster, each) for each in advice):
            previous = None

    law = Law.ADVICE if typed.status != 0 and defect else Law.DOCTOR
    raise Broken(law, f"{defect or 'the cluster is sound'}, and doctor says:\n{typed.output}")


def of_refusals(cluster: Cluster) -> list[Advice]:
    ended = [machine for machine in cluster.members() if machine.has_ended_by_itself()]
    errors = [Advice(machine.output().rpartition("binnacle: ")[2], machine, machine) for machine in ended]
    return [error for error in errors if "`" in error.text]


def of_doctor(cluster: Cluster, workplace: Machine, output: str) -> list[Advice]:
    advice = []
    for problem, remedy in PROBLEM.findall(output):
        named = [cluster.names[word] for word in re.findall(r"\w+", problem) if word in cluster.names]
        advice.append(Advice(remedy, workplace, named[0] if named else workplace))
    return advice


def follow(cluster: Cluster, advice: Advice) -> bool:
    """Returns whether there was anything to do."""
    branches = IF_LOST.split(advice.text, maxsplit=1)
    is_lost = any(member.is_lost for member in cluster.members())
    text = branches[-1] if is_lost else branches[0]
    note(f"  advice on {advice.printed_on}: {text.strip()}")

    place = advice.printed_on
    must_stop = False
    has_acted = False
    for instruction in INSTRUCTION.finditer(text):
        if instruction["place"]:
            place = cluster.names.get(instruction["place"]) or laws.workplace(cluster)
        elif instruction["stop"]:
            must_stop = True
        else:
            if must_stop:
                place.stop()
                must_stop = False
            has_acted |= type_command(cluster, place, advice.subject, shlex.split(instruction["command"]))
    return has_acted


def type_command(cluster: Cluster, place: Machine, subject: Machine, words: list[str]) -> bool:
    match words:
        case ["binnacle", "up", *flags]:
            if place.is_running() or place.is_lost:
                return False
            place.start(*flags)
            settle(cluster, place)
        case ["binnacle", *arguments]:
            typed = place.type(*arguments)
            if typed.status == 0:
                record_effect(cluster, place, subject, arguments, typed.output)
        case ["timedatectl", "set-ntp", "true"]:
            if not place.has_wrong_clock():
                return False
            place.set_clock("+0")
        case _:
            raise Broken(Law.ADVICE, f"the operator cannot type `{shlex.join(words)}`")
    return True


def record_effect(cluster: Cluster, place: Machine, subject: Machine, arguments: list[str], output: str) -> None:
    match arguments:
        case ["member", "remove", name]:
            cluster.names[name].is_member = False
        case ["member", "reset", *_]:
            place.forget_data()
        case ["member", "token", *_] if not subject.is_member:
            subject.stop()
            type_invitation(cluster, subject, output)
            settle(cluster, subject)
        case ["recover", *_]:
            accept_recovery(cluster, place, output)
