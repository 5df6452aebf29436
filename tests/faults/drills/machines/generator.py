"""Draws a script from a seed: a cluster is founded, and goes through episodes.

Each episode begins and ends with a sound cluster on the same machines, so any of them can follow any other, and
shrinking can leave one out. What an episode leaves in the folders stays, and the last one is always a blackout.
"""

import random
from collections.abc import Callable, Iterator

from .cluster import LABELS
from .script import Script

Lines = Iterator[str]


class Draw(random.Random):
    """The random numbers, and what the episodes must know about the cluster."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        size = self.choices([1, 2, 3, 5], [1, 1, 12, 1])[0]
        self.members = list(LABELS[:size])
        self.spare = LABELS[size]
        self.options = [name for name in ("encrypted", "backup", "by-name", "cluster-cidr") if self.chance(0.35)]
        # Their --config has force-new-cluster, which acts only once.
        self.forced: set[str] = set()

    def chance(self, probability: float = 0.5) -> bool:
        return self.random() < probability

    def shuffled(self) -> list[str]:
        return self.sample(self.members, len(self.members))

    def halt(self, *machines: str) -> str:
        return line(self.choice(["stop", "kill", "cut-power", "cut-power"]), *machines)

    def moment(self) -> str:
        return f"wait {self.choice([0.05, 0.1, 0.2, 0.4, 0.8, 1.5])}"

    def boot(self, *machines: str) -> Lines:
        """In this order, some with a late link, some with another power cut during the start."""
        late = [machine for machine in machines if self.chance(0.3)]
        if late:
            yield line("unplug", *late)

        for machine in machines:
            start = line(self.choice(["start", "start", "start-as-before"]), machine)
            if self.chance(0.15):
                yield from [start, self.moment(), f"cut-power {machine}"]
            yield start
            if self.chance(0.3):
                yield f"wait {self.randint(1, 5)}"

        if late:
            yield from [line("settle", *late), line("plug", *late)]


def line(*words: str) -> str:
    return " ".join(words)


def founding(draw: Draw) -> Lines:
    if draw.chance(0.2):
        yield "network 10.0.0"

    if draw.chance(0.25):
        yield from [line("begin-founding a", *draw.options), draw.moment(), "cut-power a", "start-as-before a"]
    elif draw.chance(0.3):
        yield from [line("found a loopback", *draw.options), "write"]
        if draw.chance():
            yield from [f"wait {draw.choice([0, 6])}", "cut-power a", "start a"]
        yield "advertise a"
    else:
        yield line("found a", *draw.options)
    yield from ["serving", "services-avoid-network", line("join", *draw.members)]


def upgrade(draw: Draw) -> Lines:
    # 0.2.0 has no DNS names, and its joiners inherit no settings.
    draw.options = [option for option in draw.options if option in ("encrypted", "backup")]
    yield from [line("install old", *draw.members), line("found a", *draw.options), line("join", *draw.members)]

    for machine in draw.shuffled():
        yield f"upgrade {machine}"
        if draw.chance(0.25):
            yield from blackout(draw)


def blackout(draw: Draw) -> Lines:
    order = draw.shuffled()
    if len(order) > 2 and draw.chance(0.7):
        # The member that boots first lacks a write.
        yield draw.halt(order[0])
    yield from ["write", line("cut-power", *draw.members)]
    yield from draw.boot(*order)
    yield "serving"


def outage(draw: Draw) -> Lines:
    for machine in draw.shuffled()[: draw.randint(1, len(draw.members))]:
        yield draw.choice([draw.halt(machine), f"unplug {machine}"])
    yield "check"


def newcomer(draw: Draw) -> Lines:
    victim = draw.choice([draw.spare, draw.spare, draw.choice(draw.members)])
    yield from [f"begin-joining {draw.spare}", draw.moment(), draw.halt(*sorted({victim, draw.spare}))]
    if victim != draw.spare:
        yield from [f"start {victim}", f"settle {victim}"]
    yield from [f"finish-joining {draw.spare}", "check", f"remove {draw.spare}", f"lose {draw.spare}"]


def departure(draw: Draw) -> Lines:
    one, other, *_ = draw.shuffled()
    if len(draw.members) > 2 and draw.chance(0.3):
        yield from [draw.halt(one), f"remove {one}"]
    else:
        yield draw.choice([f"leave {one}", f"leave {one} {other}", f"remove {one}"])

    yield from ["serving", "write", draw.halt(one)]
    if draw.chance():
        yield from [f"start {one}", f"settle {one}", "check", f"stop {one}"]
    if draw.chance():
        yield f"reset {one}"


def rotation(draw: Draw) -> Lines:
    key = draw.choice(["ca", "ca", "service-account-key"])
    if draw.chance():
        yield f"interrupt-rotation {draw.choice(draw.members)} {key} {draw.choice([0.2, 1, 6, 12])}"
    else:
        yield f"rotate {draw.choice(draw.members)} {key}"

    if draw.chance(0.6):
        yield from draw.choice([blackout, newcomer])(draw)
    yield f"rotate {draw.choice(draw.members)} {key} --now"


def settings(draw: Draw) -> Lines:
    one = draw.choice(draw.members)
    setting = draw.choice(["quota", "short-log", "gate", "other-cidr", "misspelt"])
    yield from [f"configure {one} {setting}", draw.halt(one), f"start {one}", f"settle {one}"]

    disputed = {"quota": "quota-backend-bytes", "gate": "feature-gates", "other-cidr": "cluster-cidr"}.get(setting)
    if disputed and len(draw.members) > 1:
        yield from [f"doctor-objects {disputed}", "heal"]
    else:
        yield "check"

    if disputed or setting == "misspelt":
        yield from [f"configure {one} usual", f"stop {one}", f"start {one}", "heal"]
    if "cluster-cidr" in draw.options:
        yield "node-gets-range"


def wrong_clock(draw: Draw) -> Lines:
    one = draw.choice(draw.members)
    wrong = f"clock {one} {draw.choice(['1970', '-30d', '-2h', '+90', '+2h', '+340d', '+400d', '+11y'])}"
    yield draw.halt(one)
    if draw.chance():
        yield from [wrong, f"start {one}", f"settle {one}"]
    else:
        yield from [f"clock {one} +0", f"start {one}", "serving", wrong, "wait 3"]

    yield draw.choice(["check", "heal"])
    yield f"clock {one} +0"


def new_address(draw: Draw) -> Lines:
    moved = draw.shuffled()[: draw.randint(1, len(draw.members)) if "by-name" in draw.options else 1]
    yield from [draw.halt(*moved), line("move", *moved)]
    yield from draw.boot(*moved)
    yield "serving" if "by-name" in draw.options else line("settle", *moved)


def lost_machine(draw: Draw) -> Lines:
    yield line("lose", *draw.shuffled()[: draw.randint(1, len(draw.members) - 1)])


def emptied(draw: Draw) -> Lines:
    one = draw.choice(["a", *draw.members])
    halted = draw.shuffled() if draw.chance(0.4) else [one]
    yield from [draw.halt(*halted), draw.choice([f"empty {one}", f"empty {one}", f"reset {one}"])]
    yield from draw.boot(*halted)
    yield "serving"


def deleted_file(draw: Draw) -> Lines:
    one = draw.choice(draw.members)
    names = ["pki", "pki/sa.key", "admin.kubeconfig", "flags.json", "settings.json", "cluster.json"]
    names += ["data/member/wal", "data/member/state.redb"]
    yield from [draw.halt(one), f"delete {one} {draw.choice(names)}", f"start {one}", f"settle {one}"]


def copied_folder(draw: Draw) -> Lines:
    source, other, *_ = draw.shuffled()
    target = draw.choice([source, source, other, draw.spare])
    yield from [draw.halt(source), f"save-folder {source}", f"start {source}", "serving", "write"]
    if draw.chance(0.3):
        # The copy has keys or members that the cluster no longer has.
        yield from draw.choice([[f"rotate {other} ca --now"], [f"remove {other}", f"join {other}"]])

    if target == draw.spare:
        yield from [f"put-folder {source} {target}", f"start {target}", f"settle {target}", "write", f"lose {target}"]
    else:
        yield from [draw.halt(target), line("put-folder", source, target, *draw.choice([[], ["data"]]))]
        yield from [f"start {target}", f"settle {target}"]


def rollback(draw: Draw) -> Lines:
    order = draw.shuffled()
    for machine in order:
        yield from [f"snapshot-disk {machine}", *["write"] * draw.randint(1, 12)]
        if draw.chance(0.3):
            # The lost history has elections, whose terms the rolled-back members use again.
            yield from [draw.halt(*order), line("start", *order), "serving"]
    yield "roll-back"

    if draw.chance(0.7):
        early = order[: len(order) // 2 + 1]
        yield from [line("start", *early), line("serving", *early), "write"]
        yield from draw.boot(*order[len(early) :])
    else:
        yield from draw.boot(*draw.shuffled())
    yield "keep-checking 4"


def one_restored(draw: Draw) -> Lines:
    one = draw.choice(draw.members)
    way = draw.choice(["restore-member", "restore-member", "reinstall", way_to_restore(draw)])
    yield from [preparation(draw, way), "write", draw.halt(one), f"{way} {one}"]
    if way == "restore-member":
        yield from draw.boot(one)
    yield f"settle {one}"


def all_restored(draw: Draw) -> Lines:
    one, *others = draw.shuffled()
    way = way_to_restore(draw)
    yield from [preparation(draw, way), "write", draw.halt(*draw.members), f"{way} {one}", "serving"]
    yield from left_behind(draw, one, others)


def way_to_restore(draw: Draw) -> str:
    return "restore-backup" if "backup" in draw.options else "restore-snapshot"


def preparation(draw: Draw, way: str) -> str:
    return "backed-up" if way == "restore-backup" else f"snapshot {draw.choice(draw.members)}"


def recovery(draw: Draw) -> Lines:
    one, *others = draw.shuffled()
    if len(others) > 1 and draw.chance():
        yield from [draw.halt(one), "write", f"recover-needlessly {one}"]
    yield draw.halt(*draw.members)
    if draw.chance(0.3):
        yield line("move", *draw.members)

    if one not in draw.forced and draw.chance():
        draw.forced.add(one)
        yield f"force-new-cluster {one}"
    else:
        yield from [f"recover {one}", f"cut-power {one}", f"start {one}", "serving"]
    yield from left_behind(draw, one, others)


def left_behind(draw: Draw, survivor: str, machines: list[str]) -> Lines:
    yield "write"
    if returning := [machine for machine in machines if draw.chance(0.75)]:
        yield from [line("start", *returning), line("restarted", *returning), "serving", "check"]
        if draw.chance(0.7):
            # No member is there to tell them of their removal again.
            yield from [draw.halt(survivor), line("restarted", *returning), f"start {survivor}", "serving"]
        yield line("stop", *returning)
    yield from (f"reset {machine}" for machine in machines if draw.chance())


# With the fewest members that each needs.
EPISODES: dict[Callable[[Draw], Lines], int] = {
    outage: 1,
    newcomer: 1,
    rotation: 1,
    settings: 1,
    wrong_clock: 1,
    all_restored: 1,
    rollback: 1,
    departure: 2,
    lost_machine: 2,
    recovery: 2,
    new_address: 3,
    emptied: 3,
    deleted_file: 3,
    copied_folder: 3,
    one_restored: 3,
}


def generate(seed: int, length: int, has_old: bool, has_node: bool) -> Script:
    draw = Draw(seed)
    first = upgrade if draw.chance(0.2) and has_old else founding
    possible = [episode for episode, least in EPISODES.items() if len(draw.members) >= least]

    script = []
    for episode in [first, *draw.choices(possible, k=length), blackout]:
        title = episode.__name__.replace("_", " ")
        script.append([f"# {title}", *episode(draw), line("heal", *draw.members)])

    if has_node:
        script[0].append("join-node")
    return script
