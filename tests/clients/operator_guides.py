#!/usr/bin/env python3
"""Runs the operator guides and compares their outputs: operator_guides.py BINNACLE [SCENARIO...]

pages.py runs the blocks. A scenario adds what the guides describe only in prose, such as prerequisites, using the
functions in operator_guides.sh. A block with a comment such as `# on m2, m3` runs on each of those machines.
It needs root, kubectl, curl and openssl. The scenario `migration` also needs upstream's etcd on the PATH.
"""

import dataclasses
import pathlib
import re
import shlex
import sys

import pages
from guide_sections import read_blocks, read_listing
from testbed import sandbox
from testbed.checks import finish, record

# The shell shares the host's file system, so these paths become relative to its working directory.
SYSTEM_PATHS = re.compile(r"(?<= )(/var/lib|/etc)/")


class Operator:
    def __init__(self, shell: pages.Shell) -> None:
        self.shell = shell
        self.run(f"source {shlex.quote(str(pages.CHECKOUT / 'tests/clients/operator_guides.sh'))}")

    def run(self, commands: str, prints: str = "", how: str = "") -> None:
        try:
            self.shell.run_as_marked(pages.Block(0, how, commands, prints))
        except pages.Failed as failure:
            sys.exit(f"`{commands}` {failure}")

    def wait_for(self, commands: str, prints: str = "") -> None:
        self.run(commands, prints, "eventually")

    def follow(self, page: str, heading: str | None = None, before: dict[str, str] | None = None) -> None:
        """`before` maps a part of a block's text to commands that run just before that block."""
        pending = dict(before or {})
        for block in read_blocks(page, heading):
            for part in [part for part in pending if part in block.commands]:
                self.run(pending.pop(part))
            try:
                self.run_block(block)
            except pages.Failed as failure:
                sys.exit(f"docs/guides/{page}.md:{block.line}: the block {failure}")
        if pending:
            sys.exit(f"{page}.md has no block with {list(pending)}")

    def run_block(self, block: pages.Block) -> None:
        block = dataclasses.replace(block, commands=SYSTEM_PATHS.sub(r"$PWD\1/", block.commands))
        machines = re.search(r"# on (.*)", block.commands)
        for machine in machines[1].split(", ") if machines else [None]:
            if machine:
                self.run(f"use_machine {machine}")
            self.shell.run_as_marked(block)


def run_quick_start(operator: Operator) -> None:
    operator.follow("installation")
    operator.follow("store-quick-start")
    operator.follow("monitoring")


def run_migration(operator: Operator) -> None:
    operator.run("etcd >etcd.log 2>&1 &")
    operator.wait_for("etcdctl put greeting hello")
    operator.run("stop_process $!")
    operator.follow("moving-from-etcd")
    operator.run("etcdctl get greeting", "hello")


def run_store(operator: Operator) -> None:
    operator.run(f"cat >settings <<'END'\n{read_listing('operations', 'ini')}END")
    operator.follow("operations", before={"endpoint health": "for n in 1 2 3; do start_store $n; done"})

    operator.run("stop_process $(cat m3.pid); rm -r m3.data")
    operator.wait_for("etcdctl put greeting hello")
    replacement = {
        "member remove": "OLD_ID=$(find_member_id 3)",
        "member promote": "NEW_ID=$(find_member_id 3); start_store 3 ETCD_INITIAL_CLUSTER_STATE=existing",
    }
    operator.follow("store-members", before=replacement)
    operator.wait_for("etcdctl endpoint health")

    operator.wait_for(
        "! head -c 900000 /dev/zero | etcdctl put large", "Error: etcdserver: mvcc: database space exceeded"
    )
    operator.run("etcdctl del large")
    operator.follow("store-maintenance")
    operator.wait_for("etcdctl put small value")

    operator.run("ETCDCTL_ENDPOINTS=https://10.0.0.1:2379")
    operator.follow("snapshots", "Saving a snapshot")
    operator.follow("snapshots", "Restoring the store")
    operator.follow("store-authentication")
    operator.run("! etcdctl --user web:pass get greeting", "Error: etcdserver: permission denied")


def run_backup(operator: Operator) -> None:
    operator.follow("backup")
    operator.run("stop_member; binnacle up --nodes 1 --detach; export KUBECONFIG=binnacle-data/admin.kubeconfig")
    operator.run("create_shop")
    operator.follow("history")

    operator.run("kubectl -n shop delete deployment web --cascade=foreground")
    operator.follow("undelete")
    operator.run("change_shop")
    operator.follow("revert")

    operator.run("kubectl -n shop delete secret db; stop_member")
    operator.run("REVISION=$(binnacle backup list backups --key-file backup.key | grep -oP 'to revision \\K[0-9]+')")
    operator.follow("restore", "Restoring a standalone store")
    operator.follow("restore", "Restoring a control plane")
    operator.run("kubectl -n shop get secret db")


def run_settings(operator: Operator) -> None:
    operator.run('eval "$(binnacle up --detach)"; create_secret; stop_member')
    operator.follow("secrets-encryption")
    operator.follow("service-cidr")
    operator.follow("manifests")

    operator.run("etcdctl put /registry/configmaps/shop/settings garbage")
    operator.follow("troubleshooting")
    operator.wait_for("kubectl -n shop get configmaps")


def run_local_cluster(operator: Operator) -> None:
    operator.run('eval "$(binnacle local-cluster --dir cluster --store-ports 2379,2479,2579 --detach)"; create_secret')
    operator.wait_for("etcdctl get /registry/secrets/shop/db --keys-only", "/registry/secrets/shop/db")
    operator.follow("snapshots", "Saving a snapshot")
    operator.run("kubectl -n shop delete secret db; binnacle down")
    operator.follow("snapshots", "Restoring a local cluster")
    operator.run("binnacle local-cluster --dir cluster --detach")
    operator.wait_for("kubectl -n shop get secret db")


def run_high_availability(operator: Operator) -> None:
    operator.run("create_machines")
    operator.follow("machines", before={"--join": "TOKEN=$(binnacle member token --uses 2 | awk '{print $NF}')"})
    operator.follow("upgrade")
    operator.follow("own-kubelet")
    operator.follow("certificate-rotation")

    operator.follow("../reference/control-plane", "Connecting etcdctl")
    operator.follow("snapshots", "Saving a snapshot")
    operator.run(
        "for n in 2 3; do cp snapshot.db $work/m$n/home; done; for n in 1 2 3; do use_machine m$n; stop_member; done"
    )
    operator.follow("snapshots", "Restoring a control plane")
    operator.run("for n in 1 2 3; do use_machine m$n; binnacle up >up.log 2>&1 & done")
    operator.wait_for("binnacle doctor", "ok ... leads; 3 of 3 members answer")


SCENARIOS = {
    "quick-start": run_quick_start,
    "migration": run_migration,
    "store": run_store,
    "backup": run_backup,
    "settings": run_settings,
    "local-cluster": run_local_cluster,
    "high-availability": run_high_availability,
}


def main() -> None:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= SCENARIOS.keys():
        sys.exit(f"{__doc__}\nScenarios: {', '.join(SCENARIOS)}")
    for name in sys.argv[2:] or SCENARIOS:
        with sandbox.create_workspace() as root:
            shell = pages.Shell(pathlib.Path(sys.argv[1]).resolve(), root)
            try:
                SCENARIOS[name](Operator(shell))
            finally:
                shell.end()
        record(name)
    finish()


if __name__ == "__main__":
    main()
