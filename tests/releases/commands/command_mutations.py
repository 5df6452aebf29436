"""The self-test: the replay must notice a wrapper that breaks one behaviour of the binary."""

import dataclasses
import pathlib
import shlex
import tempfile

from command_differences import Correction, apply_corrections, compare_step
from command_flags import check_coverage
from command_session import run_scenario
from command_steps import Step, parse_steps


@dataclasses.dataclass
class Mutation:
    name: str
    scenario: str
    # A shell pattern for the arguments, and what the wrapper runs if they match.
    arguments: str
    replacement: str
    # The field of the first difference, or nothing if the change is compatible.
    field: str | None


MUTATIONS = [
    Mutation("another exit status", "offline", "version*", 'real "$@"; exit 1', "status"),
    Mutation("a new line on stderr", "offline", "version*", 'echo note >&2; real "$@"', "stderr"),
    Mutation("an added field", "offline", "*--json", 'real "$@" | jq .added=1', None),
    Mutation("a changed field", "store", "*--prev-kv*", 'real "$@" | sed s/MQ==/MA==/', "json.prev_kv.value"),
    Mutation("a removed field", "store", "*--prev-kv*", 'real "$@" | sed s/prev_kv/previous/', "json.prev_kv"),
    Mutation("another effect", "store", "*put?/app/b", 'real "$@" other', "stdout"),
    Mutation("a removed flag", "flags", "up*", 'real "${@/--nodes/--removed}"', "status"),
]
# Every mutation shows within this many steps.
STEPS = 7


def check_mutation(binary: pathlib.Path, recordings: dict[str, list[Step]], mutation: Mutation) -> list[str]:
    expected = recordings[mutation.scenario][:STEPS]
    with tempfile.TemporaryDirectory() as directory:
        wrapper = pathlib.Path(directory) / "binnacle"
        wrapper.write_text(
            "#!/usr/bin/env bash\n"
            f'real() {{ {shlex.quote(str(binary))} "$@"; }}\n'
            f'case "$*" in {mutation.arguments}) {mutation.replacement} ;; *) real "$@" ;; esac\n'
        )
        wrapper.chmod(0o755)
        actual = run_scenario(wrapper, expected)
    found = [line for pair in zip(expected, actual, strict=False) for line in compare_step(*pair)]
    field = found[0].partition(":")[0] if found else None
    return [] if field == mutation.field else [f"expected a difference in {mutation.field}, got {found}"]


def check_exception_rules() -> list[str]:
    def build_steps(status: int) -> list[Step]:
        return parse_steps(f"run binnacle doctor --help\n> status {status}")

    def is_accepted(recorded: int, replayed: int, reason: str = "a reason") -> bool:
        steps = build_steps(recorded)
        problems = apply_corrections({"up": steps}, [Correction("up", "*", "status", 0, 1, reason)])
        return not problems + compare_step(steps[0], build_steps(replayed)[0])

    flags = {"flags": build_steps(0)}
    rules = {
        "a correction accepts the new value": is_accepted(0, 1),
        "a correction rejects the old value": not is_accepted(0, 0),
        "a correction rejects a third value": not is_accepted(0, 2),
        "a correction must match a result": not is_accepted(1, 1),
        "a correction needs a reason": not is_accepted(0, 1, ""),
        "a command needs a scenario": bool(check_coverage(flags, {})),
        "a skipped command must have no scenario": bool(
            check_coverage(flags | {"up": build_steps(0)}, {"doctor": "x"})
        ),
    }
    return [f"broken rule: {rule}" for rule, holds in rules.items() if not holds]
