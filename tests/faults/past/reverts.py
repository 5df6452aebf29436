"""Reverts an incident and checks the invariants that README.md lists."""

import os
import pty
import re
import shutil
import subprocess
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from cluster import Cluster, kubectl
from incidents import Incident
from seeds import must, run, until
from testbed.checks import require


def create_tenant() -> None:
    """Writes the kubeconfig of a user who has permissions only in one namespace."""
    kubectl("create serviceaccount tenant")
    kubectl("-n shop create rolebinding tenant --clusterrole cluster-admin --serviceaccount default:tenant")
    shutil.copy(os.environ["KUBECONFIG"], "cluster/tenant")
    kubectl("--kubeconfig cluster/tenant config set-credentials tenant --token", kubectl("create token tenant").strip())
    kubectl("--kubeconfig cluster/tenant config set-context --current --user tenant")


def run_on_terminal(command: list[str], answer: str) -> tuple[bool, str]:
    ours, theirs = pty.openpty()
    os.write(ours, f"{answer}\n".encode())
    ran = subprocess.run(
        command,
        stdin=theirs,
        stdout=subprocess.PIPE,
        stderr=theirs,
        text=True,
        check=False,
        env=os.environ | {"TERM": "dumb"},
    )
    os.close(theirs)
    os.close(ours)
    return ran.returncode == 0, ran.stdout


def run_with_edit(command: list[str], edit: str) -> tuple[bool, str]:
    """Runs a kubectl command while the question is open, and then confirms."""
    ours, theirs = pty.openpty()
    env, output = os.environ | {"TERM": "dumb"}, b""
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=env) as process:
        os.close(theirs)
        while b"Type yes" not in output:
            output += os.read(ours, 4096)
        kubectl(edit)
        os.write(ours, b"yes\n")
        # Reading fails once the command has closed the terminal.
        with suppress(OSError):
            while chunk := os.read(ours, 4096):
                output += chunk
    os.close(ours)
    return process.returncode == 0, output.decode()


def check_mistakes(program: str, it: Incident) -> None:
    for mistake in (
        f"deployment wbe -n shop {it.moment}",
        f"helm-release oprator -n operators {it.moment}",
        f"namespace shop --exclude statefulset/lgos {it.moment}",
        "deployment web -n shop --to-revision 2",
        "helm-release operator -n operators --to-revision 1 --yes",
        "namespace bank --to-revision 2",
    ):
        require(not run(program, "revert", *mistake.split())[0], f"accepted: revert {mistake}")


def find_differences(it: Incident, damaged: dict[str, str], output: str) -> list[str]:
    named = set(re.findall(r"^(\w+ \S+): .*(?:it differs in|and stays|left out)", output, re.MULTILINE))
    # The dependents of an excluded object have its name in theirs.
    excluded = [re.split("[ /]", label)[-1] for label in it.unsafe if label.startswith(("statefulset", "database"))]
    after, differences = it.cluster.state_at_rest(), []

    for label in it.before | damaged | after:
        is_dependent = any(f"'{name}'" in label or f'"{name}", true]' in damaged.get(label, "") for name in excluded)
        is_later_volume = label.startswith("persistentvolume") and label not in it.before
        is_inside = re.search(it.members, label) and label not in it.unsafe and not is_dependent
        # A rollback is a new rollout, so it leaves a ReplicaSet and advances the revision.
        if label.startswith("replicaset ") or label in named & it.inexact or is_later_volume:
            continue
        versions = [(it.before if is_inside else damaged).get(label), after.get(label)]
        wanted, found = (re.sub(r'/revision": "\d+"', "", str(version)) for version in versions)
        if wanted != found:
            differences.append(f"{label}, {'inside' if is_inside else 'outside'} the scope:\n  {wanted}\n  {found}")
    return differences


def check(program: str, it: Incident, forget: Callable[[], None], counts: Counter[str]) -> None:
    cluster, command = it.cluster, [program, "revert", *it.scope.split(), *it.moment.split()]
    if not it.needs_admin and it.draw.random() < 0.4:
        command += ["--kubeconfig", "cluster/tenant"]
        counts["as a tenant"] += 1
    print(*command[1:])
    damaged, guard = cluster.state_at_rest(), cluster.guard_data(it.finished_jobs)
    changes = must(program, "history", "namespace", "shop", *it.moment.replace("--to", "--since").split())
    require("shop/later" in changes, "history lacks a change")
    forget()

    def require_unchanged(what: str) -> None:
        state = cluster.state()
        changed = [label for label in damaged | state if damaged.get(label) != state.get(label)]
        require(not changed, f"{what} has changed {changed}")

    if it.unsafe:
        has_succeeded, output = run(*command)
        print(output)
        cluster.state_at_rest()
        guard()
        require_unchanged("an unsafe revert")
        require(not has_succeeded, "an unsafe revert has succeeded")
        command += output.splitlines()[-1].rpartition("with: ")[2].split()
        counts["refused"] += 1

    style = it.draw.choice(["script", "script", "dry run", "terminal", "--yes"])
    if style == "dry run":
        must(*command, "--dry-run")
        require_unchanged("a dry run")
    if style == "terminal":
        run_on_terminal(command, "no")
        require_unchanged("a revert without confirmation")
        has_succeeded, output = run_on_terminal(command, "yes")
    else:
        has_succeeded, output = run_on_terminal([*command, style], "no") if style == "--yes" else run(*command)
    print(output)
    require(has_succeeded, "a safe revert has failed")

    # Controllers may pause before they are done.
    for _ in range(4):
        if not (differences := find_differences(it, damaged, output)):
            break
    guard()
    require(not differences, "\n".join(differences))
    if "cm90YXRlZA" in damaged["secret shop/db"] and re.search(it.members, "secret shop/db"):
        require("  secret shop/db: password" in output, "the output does not name a Secret that went back")
    require("cm90YXRlZA" not in output, "the output has the value of a Secret")
    require(("could not read" in output) == ("cluster/tenant" in command), "wrong about what it could not read")
    check_mistakes(program, it)
    counts[style] += 1


def clean_up(cluster: Cluster) -> None:
    """Removes what would keep later deletions from finishing, or a restored StatefulSet from having all its pods."""
    kubectl("-n shop delete --ignore-not-found validatingwebhookconfiguration/guard statefulset/queue")
    if cluster.get("apis/example.com/v1/namespaces/shop/databases/invoices"):
        kubectl('-n shop patch database invoices --type merge -p {"metadata":{"finalizers":null}}')
    until("the cleanup", lambda: not cluster.get("api/v1/namespaces/shop/persistentvolumeclaims/data-queue-0"))
    # An edit keeps `undelete` from taking the deletions so far for a part of the next ones.
    kubectl("-n shop annotate deployment web reverted=yes")
