"""An operator who knows only what `doctor` and a refusing `up` print, and types it.

Only `binnacle` is really run. The operator imitates `timedatectl`; any other program in an advice breaks the law.
"""

import dataclasses
import json
import re
import shlex
import time
from pathlib import Path

from testbed.processes import call

from . import laws, node
from .cluster import Cluster, serves
from .expectations import settle
from .machine import History, Machine, note
from .operations import join, type_invitation
from .outcome import PATIENCE_S, Broken, Law, attempts
from .recovery import accept_recovery
from .script import step

# The operator gives a member with a damaged folder this long before a last resort.
CATCH_UP_S = 30
PROBLEM = re.compile(r"^PROBLEM +(.*)((?:\n +.*)*)", re.MULTILINE)
CONDITION = re.compile(r"(\b[Ii]f [^`.,;:]*)")
INSTRUCTION = re.compile(
    r"`(?P<command>[^`]+)`(?P<elsewhere> prints on a member)?"
    r"|\b[Oo]n (?P<place>m\d+|another member|both machines|this machine)"
    r"|(?P<stop>\b[Ss]top it\b)"
    r"|(?P<start>\bStart them\b)"
    r"|(?P<clock>\bset the clock\b)"
    r"|take (?P<flag>\S+) out of (?P<file>[^\s,]+)"
)


@dataclasses.dataclass
class Advice:
    text: str
    printed_on: Machine
    # The machines that it is about.
    subjects: list[Machine]


@step
def heal(cluster: Cluster, *wanted: Machine) -> None:
    """Plugs all cables in, and follows advice until the cluster is sound. Then those that are no members join."""
    for machine in cluster.machines.values():
        machine.host.set_plugged(True)
    follow_until_sound(cluster)

    if not all(machine.is_member for machine in wanted):
        join(cluster, *wanted)
        follow_until_sound(cluster)
    node.check_all()


def follow_until_sound(cluster: Cluster) -> None:
    previous: list[Advice] = []
    for _ in attempts(pause_s=1, limit_s=2 * PATIENCE_S):
        defect = laws.observed_defect(cluster)
        workplace = laws.workplace(cluster)
        typed = laws.doctor(cluster, workplace)
        if typed.status == 0 and defect is None:
            return

        # The operator looks twice, because members may still be starting.
        advice = of_logs(cluster) + of_doctor(cluster, workplace, typed.output)
        lasting = [each for each in advice if each in previous]
        has_acted = any(follow(cluster, each) for each in lasting)
        previous = [] if has_acted else advice

    law = Law.ADVICE if typed.status != 0 and defect else Law.DOCTOR
    raise Broken(law, f"{defect or 'the cluster is sound'}, and doctor says:\n{typed.output}")


def of_logs(cluster: Cluster) -> list[Advice]:
    """The error of each member that has ended, and the last advice of each that waits."""
    advice = []
    for machine in cluster.members():
        if machine.has_ended_by_itself():
            advice.append(Advice(machine.read_failure().rpartition("binnacle: ")[2], machine, [machine]))
        elif machine.is_running() and not serves(machine):
            lines = re.findall(r"(?:WARN|ERROR) (.*`)", machine.output())
            advice += [Advice(line, machine, [machine]) for line in lines[-1:]]
    return advice


def of_doctor(cluster: Cluster, workplace: Machine, output: str) -> list[Advice]:
    advice = []
    for problem, remedy in PROBLEM.findall(output):
        named = [cluster.names[word] for word in re.findall(r"\w+", problem) if word in cluster.names]
        advice.append(Advice(remedy, workplace, named or [workplace]))
    return advice or [Advice(output.partition("binnacle: ")[2], workplace, [workplace])]


def applies(cluster: Cluster, condition: str, subject: Machine) -> bool:
    """The operator knows what has happened to the machines."""
    members = cluster.members()
    are_most_lost = 2 * sum(member.is_lost for member in members) >= len(members)

    if "are lost" in condition:
        return are_most_lost
    if "members run" in condition:
        return len(members) > 1 and not are_most_lost
    if "is lost" in condition:
        return subject.is_lost
    if "clock" in condition:
        return subject.has_wrong_clock()
    # A last resort, for a member that was started and does not heal by itself.
    is_stuck = subject.is_damaged and time.monotonic() - subject.started_at > CATCH_UP_S
    is_started = subject.is_running() or subject.has_ended_by_itself()
    return is_started and (subject.history is History.OWN or subject.is_misplaced or is_stuck)


def follow(cluster: Cluster, advice: Advice) -> bool:
    """Returns whether there was anything to do."""
    subject = advice.subjects[0]
    text, *rest = CONDITION.split(advice.text)
    for condition, steps in zip(rest[::2], rest[1::2], strict=True):
        if "`" in steps and applies(cluster, condition, subject):
            text = steps
            break

    places: list[Machine] = []
    has_acted = False
    for instruction in INSTRUCTION.finditer(text):
        if instruction["place"]:
            places = machines_called(cluster, advice, instruction["place"])
        elif instruction["stop"]:
            (places or advice.subjects)[0].stop()
        elif instruction["clock"]:
            has_acted |= type_command(cluster, subject, subject, ["timedatectl", "set-ntp", "true"])
        elif instruction["flag"]:
            take_out(instruction["flag"], Path(instruction["file"]))
        elif instruction["start"]:
            for member in cluster.members():
                has_acted |= type_command(cluster, member, member, ["binnacle", "up"])
        else:
            if instruction["elsewhere"]:
                places = machines_called(cluster, advice, "another member")
            for place in places or [advice.printed_on]:
                has_acted |= type_command(cluster, place, subject, shlex.split(instruction["command"]))

    if has_acted:
        note(f"  that was the advice on {advice.printed_on}: {advice.text.strip()}")
    return has_acted


def machines_called(cluster: Cluster, advice: Advice, words: str) -> list[Machine]:
    match words:
        case "this machine":
            return [advice.printed_on]
        case "both machines":
            return advice.subjects
        case "another member":
            return [cluster.serving_member(besides=advice.subjects[0])]
        case name:
            return [cluster.names[name]]


def take_out(flag: str, file: Path) -> None:
    sections = json.loads(file.read_text())
    for flags in sections.values():
        flags.pop(flag, None)
    file.write_text(json.dumps(sections))
    call("sync", file)


def type_command(cluster: Cluster, place: Machine, subject: Machine, words: list[str]) -> bool:
    match words:
        case ["binnacle", "up", *flags]:
            place.stop_restarting()
            if place.is_running() or place.is_lost:
                return False
            place.start(*flags)
            settle(cluster, place)
        case ["binnacle", *arguments]:
            typed = place.type(*arguments, answer="yes")
            if typed.status == 0:
                record_effect(cluster, place, subject, arguments, typed.output)
        case ["timedatectl", "set-ntp", "true"]:
            if not place.has_wrong_clock():
                return False
            place.set_clock(place.right_offset)
        case _:
            raise Broken(Law.ADVICE, f"the operator cannot type `{shlex.join(words)}`")
    return True


def record_effect(cluster: Cluster, place: Machine, subject: Machine, arguments: list[str], output: str) -> None:
    match arguments:
        case ["member", "remove", name]:
            cluster.names[name].is_member = False
        case ["member", "reset", *_]:
            place.forget_data()
        case ["member", "token", *_]:
            subject.stop()
            type_invitation(cluster, subject, output)
            settle(cluster, subject)
        case ["recover", *_]:
            accept_recovery(cluster, place, output)
