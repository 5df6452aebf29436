"""Makes the recording of one module of `seeds`."""

import gzip
import importlib
import json
import pathlib
import pkgutil
import re
import shutil
import time
from dataclasses import dataclass

from compare import seeds
from compare.area import Area
from compare.masks import PLACEHOLDERS
from compare.servers import programs, real_server
from compare.session import NAMESPACE, Recording, Session
from compare.trial import Run, try_seed
from compare.values import Json


@dataclass(frozen=True)
class Options:
    out: pathlib.Path
    seed: int
    share: float
    only: str
    keeps_all: bool
    # Asks another release than the one that an area names.
    release: str


def areas(module: str) -> list[Area]:
    declared = vars(importlib.import_module(f"compare.seeds.{module}")).values()
    return [each for each in declared if isinstance(each, Area)]


def modules() -> list[str]:
    return [each.name for each in pkgutil.iter_modules(seeds.__path__) if areas(each.name)]


def record(module: str, options: Options) -> None:
    began, steps, sent = time.monotonic(), list[Json](), 0
    setups = [area.setup.on(options.release) for area in areas(module)]
    if not options.only:
        for release in {setup.release for setup in setups}:
            shutil.rmtree(programs(release) / "counts" / module, ignore_errors=True)
    for area, setup in zip(areas(module), setups, strict=True):
        chosen = [seed for label, seed in area.seeds.items() if re.search(options.only, label)]
        scripts = [script for script in area.scripts if re.search(options.only, script.__name__)]
        if not chosen and not scripts:
            continue
        with real_server(setup, programs(setup.release) / "counts" / module) as server:
            recording = Recording(server, options.keeps_all)
            namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}
            Session(recording, "start").create(namespace)
            run = Run(recording, options.seed, options.share)
            for seed in chosen:
                try_seed(run, area, seed)
            for script in scripts:
                script(Session(recording, script.__name__))
        start = {"arguments": setup.arguments(), "files": setup.all_files(), "placeholders": PLACEHOLDERS}
        steps += [{"server": start}, *recording.steps]
        sent += recording.sent
    options.out.mkdir(parents=True, exist_ok=True)
    text = "".join(json.dumps(step, separators=(",", ":")) + "\n" for step in steps)
    (options.out / f"{module}.jsonl.gz").write_bytes(gzip.compress(text.encode(), mtime=0))
    kept = sum("name" in step for step in steps)
    print(f"{module}: {sent} requests in {time.monotonic() - began:.0f} s, {kept} kept", flush=True)
