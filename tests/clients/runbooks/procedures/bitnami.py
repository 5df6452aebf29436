"""The steps of the start script in Bitnami's image of etcd 3.6, for a StatefulSet of three pods."""

import re

from .site import Host, Site, check_cluster, list_endpoints, list_peers, parse_variables, save_and_destroy

CONNECTED = "established TCP streaming connection with remote peer"
REJECTED = (
    "the member has been permanently removed from the cluster|ignored streaming request; ID mismatch"
    '|"error":"cluster ID mismatch"|"level":"fatal"'
)


def install(site: Site) -> list[Host]:
    pods = site.create_hosts(3)
    for pod in pods:
        pod.address = f"{pod.name}.test"
    pods[0].expect_failure(f"etcdctl endpoint status --cluster --endpoints={list_endpoints(pods)}", "Error")

    for pod in pods:
        pod.env |= {
            "ETCD_NAME": pod.name,
            "ETCD_DATA_DIR": "data",
            "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
            "ETCD_LISTEN_PEER_URLS": "http://0.0.0.0:2380",
            "ETCD_ADVERTISE_CLIENT_URLS": pod.client_url,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": pod.peer_url,
            "ETCD_INITIAL_CLUSTER": list_peers(pods),
            "ETCD_INITIAL_CLUSTER_TOKEN": "etcd-cluster-k8s",
            # The script's own and empty variables reach the member too.
            "ETCD_ON_K8S": "yes",
            "ETCD_CERT_FILE": "",
        }
        pod.start("etcd")
    pods[0].retry("etcdctl put key saved")
    check_cluster(pods)
    return pods


def probe_membership(pod: Host) -> bool:
    """The script starts the member and follows its log, without a timeout, until one of these lines appears."""
    pod.start("etcd")
    assert pod.wait_for_log(f"{CONNECTED}|{REJECTED}"), f"the script would wait forever: {pod.read_log()[-500:]}"
    pod.stop()
    return not re.search(REJECTED, pod.read_log())


def rejoin(pod: Host, pods: list[Host]) -> None:
    etcdctl = f"etcdctl --endpoints={list_endpoints(pods)}"
    pod.run("rm -r data")
    for line in pod.retry(f"{etcdctl} member list").splitlines():
        if pod.peer_url in line:
            pod.retry(f"{etcdctl} member remove {line.split(',')[0]}")
    variables = parse_variables(pod.retry(f"{etcdctl} member add {pod.name} --peer-urls={pod.peer_url}"))
    pod.start(f"env {' '.join(f'{name}={value}' for name, value in variables.items())} etcd")
    check_cluster(pods)


def enable_auth_and_restart(site: Site) -> None:
    pods = install(site)
    assert "Authentication Status: false" in pods[0].run("etcdctl auth status")
    pods[0].run(
        "etcdctl user add root --interactive=false <<<secret; etcdctl user grant-role root root; etcdctl auth enable"
    )
    for pod in pods:
        pod.env["ETCDCTL_USER"] = "root:secret"
        pod.retry("etcdctl auth status | grep 'Authentication Status: true'")

    for pod in reversed(pods):
        pod.stop()
        pod.run("chmod -R 700 data")
        assert probe_membership(pod)
        pod.start("env ETCD_INITIAL_CLUSTER_STATE=existing etcd")
        pod.retry("etcdctl endpoint health")
    check_cluster(pods)


def scale_down_and_up(site: Site) -> None:
    """The pod returns with the volume of a removed member."""
    first, second, pod = pods = install(site)
    pod.stop()
    first.retry(f"etcdctl member remove {first.find_member_id(pod)}")
    check_cluster([first, second])
    assert not probe_membership(pod)
    rejoin(pod, pods)

    # The next container has the chart's variables again, not those that `member add` printed.
    pod.stop()
    assert probe_membership(pod)


def replace_unusable_volumes(site: Site) -> None:
    pods = install(site)
    pod = pods[-1]
    pod.run("etcdctl snapshot save snapshot.db")
    # The restore lacks the chart's token, so the volume belongs to another cluster.
    damages = [f"rm -r data; etcdutl snapshot restore snapshot.db --data-dir data {pod.initial_flags(pods)}"]
    # etcd panics on overwritten files, without a line that the script recognizes.
    if not site.is_etcd:
        damages.append("find data -type f -exec shred --iterations=1 --size=16K {} +")

    for damage in damages:
        pod.stop()
        pod.run(damage)
        assert not probe_membership(pod)
        rejoin(pod, pods)


def recover_from_disaster(site: Site) -> None:
    pods = install(site)
    save_and_destroy(pods)
    for pod in pods:
        pod.run(
            f"etcdutl snapshot restore ../snapshot.db --data-dir data {pod.initial_flags(pods)} --initial-cluster-token $ETCD_INITIAL_CLUSTER_TOKEN"
        )
        pod.start("etcd")
    check_cluster(pods)


PROCEDURES = [enable_auth_and_restart, scale_down_and_up, replace_unusable_volumes, recover_from_disaster]
