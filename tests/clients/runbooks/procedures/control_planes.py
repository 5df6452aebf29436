"""Kubernetes' restore procedure on the three members of `binnacle local-cluster` and of `binnacle up`."""

import os

from .site import Host, Site

LOCAL_CLUSTER = "binnacle local-cluster --dir cluster --nodes 1 --status-page off"
DATA = "binnacle-data/data"
STORE_TLS = "--cacert {0}/ca.crt --cert {0}/member.crt --key {0}/member.key".format("binnacle-data/pki/store")


def wait_until_ready(host: Host) -> None:
    assert host.wait_for_log("Type in another terminal"), host.read_log()


def restore(host: Host, data_dir: str, flags: str = "") -> None:
    host.run(f"rm -rf {data_dir}; etcdutl --data-dir {data_dir} snapshot restore ../snapshot.db {flags}")


def save_snapshot(host: Host, flags: str = "") -> None:
    host.run("kubectl create configmap saved")
    host.run(f"etcdctl {flags} snapshot save ../snapshot.db")
    host.run("kubectl create configmap later")


def check_restored(clients: list[tuple[Host, str]]) -> None:
    """Checks that each kubectl sees the snapshot, and that all see a new Deployment become available."""
    for host, kubectl in clients:
        host.retry(f"{kubectl} get configmap saved")
        host.expect_failure(f"{kubectl} get configmap later", "NotFound")

    name = f"web-{os.urandom(4).hex()}"
    host, kubectl = clients[0]
    host.run(f"{kubectl} create configmap later; {kubectl} create deployment {name} --image=registry.example/web")
    for host, kubectl in clients:
        host.run(f"{kubectl} rollout status deployment {name}")


def restore_local_cluster(site: Site) -> None:
    (host,) = site.create_hosts(1)
    host.env["KUBECONFIG"] = "earlier.kubeconfig"
    host.start(LOCAL_CLUSTER)
    wait_until_ready(host)
    host.run("cp cluster/admin.kubeconfig earlier.kubeconfig; cp -a cluster/pki .")
    save_snapshot(host)
    host.stop()

    def start_and_check() -> None:
        host.start(LOCAL_CLUSTER)
        wait_until_ready(host)
        check_restored([(host, f"kubectl --context m{number}") for number in (1, 2, 3)])
        host.stop()

    for number in (1, 2, 3):
        restore(host, f"cluster/m{number}/data")
    start_and_check()

    restore(host, "cluster/m2/data")
    host.expect_failure(LOCAL_CLUSTER, "there is other data in")
    host.run("rm -r cluster/m{1,3}/data")
    start_and_check()

    restore(host, "cluster")
    host.run("cp -a pki cluster")
    start_and_check()


def create_machines(site: Site) -> list[Host]:
    first, *others = hosts = site.create_hosts(3)
    for host in hosts:
        host.env["KUBECONFIG"] = "binnacle-data/admin.kubeconfig"
    first.start(f"binnacle up --advertise {first.address} --nodes 1")
    wait_until_ready(first)
    for host in others:
        host.start(f"binnacle up {first.wait_for_log('--join .*')}")
        wait_until_ready(host)
    for host in hosts:
        host.retry(f"grep -q {hosts[-1].address} binnacle-data/cluster.json")
    save_snapshot(first, STORE_TLS)
    return hosts


def start_machines(hosts: list[Host]) -> None:
    for host in hosts:
        host.start("binnacle up")
    for host in hosts:
        wait_until_ready(host)


def restore_three_machines(site: Site) -> None:
    first, *_ = hosts = create_machines(site)
    for host in hosts:
        host.stop()
        restore(host, DATA)
    # A restart while the member waits for the others changes nothing.
    first.start("binnacle up")
    assert first.wait_for_log("waits for a majority")
    first.kill()
    start_machines(hosts[:2])
    start_machines(hosts[2:])
    check_restored([(host, "kubectl") for host in hosts])
    first.retry("binnacle doctor")

    for host in hosts:
        host.kill()
    start_machines(hosts)
    first.retry("kubectl get configmap later")

    # One restored member is enough if the others have no data.
    for host in hosts:
        host.stop()
        host.run("binnacle member reset --yes")
    restore(hosts[1], DATA, "--bump-revision 1000000000 --mark-compacted")
    start_machines(hosts)
    check_restored([(host, "kubectl") for host in hosts])
    first.retry("binnacle doctor")


def restore_one_of_three_machines(site: Site) -> None:
    """The restored member never serves beside the earlier cluster, whichever starts first."""
    first, *others = hosts = create_machines(site)
    for host in hosts:
        host.stop()
    restore(first, DATA)
    first.start("binnacle up")
    assert first.wait_for_log("waits for a majority")
    start_machines(others)
    assert "holds other data" in first.wait_for_exit()
    first.expect_failure("binnacle up", "holds other data")
    others[0].run("kubectl get configmap later")

    for host in others:
        host.kill()
    first.run("binnacle recover --yes")
    start_machines([first])
    check_restored([(first, "kubectl")])


PROCEDURES = [restore_local_cluster, restore_three_machines, restore_one_of_three_machines]
