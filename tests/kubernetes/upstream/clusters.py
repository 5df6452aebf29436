#!/usr/bin/env python3
"""Compares whole clusters of our program with one of the real programs: every object of every kind, and every path.

It compares after the start, after an installation, after ours have taken over from the real programs, and after the
way back. It needs kubectl and openssl.
"""

import argparse
import json
import os
import pathlib
import re
import shutil
import tempfile
from collections.abc import Iterator

from compare.cluster import Cluster, Programs, prepare, running_cluster
from compare.contents import differences, settled_contents
from compare.servers import programs
from compare.values import Json
from testbed import sandbox
from testbed.checks import finish, record

HERE = pathlib.Path(__file__).resolve().parent


def use(cluster: Cluster, mark: str) -> Json:
    """Makes each controller write again to objects that other programs have made."""
    cluster.kubectl("apply", "--server-side", "-f", HERE / "application.yaml")
    for kind in ("deployment", "statefulset", "daemonset"):
        cluster.kubectl("-n", "shop", "set", "env", kind, "--all", f"MARK={mark}")
        cluster.kubectl("-n", "shop", "rollout", "status", kind, "--timeout=120s")
    cluster.kubectl("-n", "shop", "create", "job", mark, "--from=cronjob/report")
    return settled_contents(cluster.server)


def install(these: Programs, folder: pathlib.Path, manifests: list[pathlib.Path]) -> Iterator[tuple[str, Json]]:
    prepare(folder)
    with running_cluster(these, folder) as cluster:
        yield "start", settled_contents(cluster.server)

        cluster.start_node()
        for path in [HERE / "application.yaml", *manifests]:
            cluster.kubectl("apply", "--server-side", "-f", path)
            if cluster.kubectl("get", "crd", "-o", "name"):
                cluster.kubectl("wait", "--for=condition=Established", "crd", "--all")
        yield "installation", settled_contents(cluster.server)


def swap(first: Programs, second: Programs, folder: pathlib.Path) -> Iterator[tuple[str, Json]]:
    for stage, these in (("takeover", first), ("back", second)):
        with running_cluster(these, folder) as cluster:
            cluster.start_node()
            yield stage, use(cluster, stage)


def run_real(real: Programs, manifests: list[pathlib.Path], work: pathlib.Path) -> Json:
    """The contents by stage. It leaves the folder `installed` for a takeover."""
    kept = work / "real.json"
    if not kept.exists():
        contents = dict(install(real, work / "real", manifests))
        shutil.copytree(work / "real", work / "installed")
        contents |= swap(real, real, work / "real")
        kept.write_text(json.dumps(contents))
    return json.loads(kept.read_text())


def run_ours(real: Programs, manifests: list[pathlib.Path], work: pathlib.Path) -> Json:
    folder = pathlib.Path(tempfile.mkdtemp(prefix="ours-", dir=work))
    for name in ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"):
        (folder / name).symlink_to(real.binnacle)
    ours = Programs(folder / "etcd", folder, real.binnacle)
    contents = dict(install(ours, folder / "fresh", manifests))

    # The store's own way back is a snapshot, which tests/clients/binary-swap.sh tries.
    shutil.copytree(work / "installed", folder / "taken")
    contents |= swap(ours, Programs(ours.store, real.folder, real.binnacle), folder / "taken")
    (folder / "contents.json").write_text(json.dumps(contents))
    return contents


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binnacle", type=pathlib.Path)
    parser.add_argument("manifests", type=pathlib.Path, nargs="*", help="further files or folders to apply, in order")
    parser.add_argument("--keep", type=pathlib.Path, help="keeps logs and data, and the real contents for the next run")
    asked = parser.parse_args()
    # The sandbox has another home directory.
    os.environ["BINNACLE_UPSTREAM"] = str(programs().parent)
    temporary = sandbox.enter()

    work = (asked.keep or temporary).resolve()
    work.mkdir(exist_ok=True)
    real = Programs(programs() / "etcd", programs(), asked.binnacle.resolve())
    manifests = [each.resolve() for each in asked.manifests]
    expected = run_real(real, manifests, work)
    found = run_ours(real, manifests, work)

    known = json.loads((HERE / "known-of-clusters.json").read_text())
    patterns = [pattern for entry in known for pattern in entry["lines"]]
    for stage, contents in expected.items():
        lines = [f"{stage}: {line}" for line in differences(contents, found[stage])]
        unlisted = [line for line in lines if not any(re.search(pattern, line) for pattern in patterns)]
        for line in unlisted:
            print(line[:400])
        print(f"{stage}: {len(contents)} objects and paths, {len(lines)} differences, {len(unlisted)} not listed")
        record(has_passed=not unlisted)
    finish()


if __name__ == "__main__":
    main()
