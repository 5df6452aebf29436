"""Runs one script in a sandbox."""

import dataclasses
import json
import subprocess
import sys
from pathlib import Path

from testbed import disks, network, sandbox

from . import laws, page, routing, script  # noqa: F401 - `page` and `routing` register steps
from .cluster import Cluster
from .machine import note
from .outcome import Broken, Invalid


@dataclasses.dataclass
class Result:
    # "ok", the name of a law, "invalid", or "error" for a fault of the drill itself.
    verdict: str = "ok"
    message: str = ""
    last_step: str = ""
    steps: int = 0
    writes: int = 0


def run(text: str, folder: Path, new: Path, old: Path | None) -> Result:
    """Leaves the script, the transcript and the members' logs in the folder."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "script.drill").write_text(text)
    paths = [path.resolve() for path in (folder, new, old) if path]

    with (folder / "transcript").open("w") as transcript:
        command = [*sandbox.PREFIX, sys.executable, "-B", "-m", "machines.runner", *paths]
        ended = subprocess.run(
            command, cwd=Path(__file__).parents[1], stdout=transcript, stderr=transcript, check=False
        )

    if ended.returncode != 0:
        return Result("error", f"the drill ended with status {ended.returncode}")
    return Result(**json.loads((folder / "result.json").read_text()))


def run_inside(root: Path, folder: Path, *programs: Path) -> None:
    disks.keep_in_memory(root)
    network.create_switch(root)
    cluster = Cluster(root, folder)
    for release, program in zip(("new", "old"), programs, strict=False):
        cluster.program(release).parent.mkdir()
        cluster.program(release).symlink_to(program)

    result = Result()
    try:
        for paragraph in script.parse((folder / "script.drill").read_text()):
            for line in paragraph:
                note(line)
                result.last_step = line
                result.steps += 1
                script.perform(cluster, line)
                laws.check_no_panic(cluster)
    except Broken as broken:
        result.verdict = broken.law.name
        result.message = str(broken)
    except Invalid as invalid:
        result.verdict = "invalid"
        result.message = str(invalid)

    result.writes = len(cluster.ledger)
    (folder / "result.json").write_text(json.dumps(dataclasses.asdict(result)))


if __name__ == "__main__":
    run_inside(sandbox.enter(), *map(Path, sys.argv[1:]))
