"""The steps of Kubespray's roles etcd, remove-etcd-node and recover_control_plane, for etcd 3.6 under systemd."""

import json
import re
import socket

from .site import PATIENCE_S, Host, Site, check_cluster, list_endpoints, list_peers

HEALTH_CHECK = "etcdctl endpoint --cluster status; etcdctl endpoint --cluster health"
SETTINGS = {
    "DATA_DIR": "data",
    "METRICS": "basic",
    "ELECTION_TIMEOUT": "5000",
    "HEARTBEAT_INTERVAL": "250",
    "INITIAL_CLUSTER_TOKEN": "k8s_etcd",
    "PROXY": "off",
    "AUTO_COMPACTION_RETENTION": "8",
    "SNAPSHOT_COUNT": "100000",
    "QUOTA_BACKEND_BYTES": "2147483648",
    "MAX_REQUEST_BYTES": "1572864",
    "LOG_LEVEL": "info",
    "MAX_SNAPSHOTS": "5",
    "MAX_WALS": "5",
    # Ansible renders booleans as Python does.
    "PEER_CLIENT_CERT_AUTH": "True",
    "EXPERIMENTAL_INITIAL_CORRUPT_CHECK": "True",
    "EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL": "5s",
}


def configure(host: Host, members: list[Host], state: str) -> None:
    settings = SETTINGS | {
        "NAME": host.name,
        "ADVERTISE_CLIENT_URLS": host.client_url,
        "LISTEN_CLIENT_URLS": f"{host.client_url},https://127.0.0.1:2379",
        "INITIAL_ADVERTISE_PEER_URLS": host.peer_url,
        "LISTEN_PEER_URLS": host.peer_url,
        "INITIAL_CLUSTER": list_peers(members),
        "INITIAL_CLUSTER_STATE": state,
    }
    host.env |= {f"ETCD_{name}": value for name, value in settings.items()}


def start_units(hosts: list[Host], members: list[Host], state: str) -> None:
    """Returns when each member has reported readiness, as systemd does for Type=notify."""
    path = hosts[0].home / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(path))
        systemd.settimeout(PATIENCE_S)
        for host in hosts:
            configure(host, members, state)
            host.start(f"env NOTIFY_SOCKET={path} etcd")
        for _ in hosts:
            assert b"READY=1" in systemd.recv(1024)
    path.unlink()


def install(hosts: list[Host]) -> None:
    start_units(hosts, hosts, "new")
    hosts[0].retry(HEALTH_CHECK)
    hosts[0].run("etcdctl put key saved")


def join(members: list[Host], new: Host) -> None:
    # The role starts the unit before it adds the member, and relies on that start to fail.
    configure(new, [*members, new], "existing")
    new.start("etcd")
    new.wait_for_exit()

    etcdctl = f"etcdctl --endpoints {list_endpoints([*members, new])}"
    add = f"{etcdctl} member add {new.name} --peer-urls={new.peer_url}"
    new.retry(add)
    start_units([new], [*members, new], "existing")
    new.retry(f"{etcdctl} member list | grep -w {new.address}")
    new.retry(f"({add} 2>&1 || true) | grep 'Peer URLs already exists'")


def count_health(hosts: list[Host]) -> tuple[int, int]:
    """Returns the healthy and unhealthy endpoints, from the streams in which the recovery role looks for them."""
    done = hosts[0].attempt(f"etcdctl --endpoints {list_endpoints(hosts)} endpoint health")
    assert "Error: unhealthy cluster" in done.stderr
    return done.stdout.count("is healthy"), done.stderr.count("is unhealthy")


def upgrade_and_scale(site: Site) -> None:
    *hosts, new = site.create_hosts(4, tls=True)
    first = hosts[0]
    install(hosts)
    assert re.search(r"etcd Version: 3\.6\.\d+", first.run("etcd --version"))
    first.run("test -d data/member; etcdctl snapshot save snapshot.db")
    for host in hosts:
        host.stop()
        start_units([host], hosts, "existing")
        host.retry(f"curl -fsS --cacert ../ca.crt --cert own.crt --key own.key {host.client_url}/health")

    join(hosts, new)
    check_cluster([*hosts, new])
    members = json.loads(first.run("etcdctl member list -w json"))["members"]
    (removed,) = (member["ID"] for member in members if member["peerURLs"][0] == new.peer_url)
    first.retry(f"etcdctl member remove {removed:x}")
    check_cluster(hosts)


def recover_with_quorum(site: Site) -> None:
    first, second, broken = hosts = site.create_hosts(3, tls=True)
    install(hosts)
    broken.kill()
    first.retry("etcdctl endpoint health")
    assert count_health(hosts) == (2, 1)

    broken.run("rm -r data")
    rows = [line.split(", ") for line in first.run("etcdctl member list").splitlines()]
    (removed,) = (row[0] for row in rows if row[2] == broken.name)
    first.retry(f"etcdctl --endpoints {list_endpoints(hosts)} member remove {removed}")
    join([first, second], broken)
    check_cluster(hosts)


def recover_lost_quorum(site: Site) -> None:
    first, second, third = hosts = site.create_hosts(3, tls=True)
    install(hosts)
    for broken in (second, third):
        broken.kill()
        broken.run("rm -r data")
    assert count_health(hosts) == (0, 3)

    first.run("etcdctl snapshot save snapshot.db")
    first.stop()
    first.run("rm -r data")
    # The role calls etcdctl, which has lost this command in 3.6.
    first.run(
        f"etcdutl snapshot restore snapshot.db {first.initial_flags([first])} --initial-cluster-token k8s_etcd --data-dir data"
    )
    start_units([first], [first], "existing")
    join([first], second)
    join([first, second], third)
    check_cluster(hosts)


PROCEDURES = [upgrade_and_scale, recover_with_quorum, recover_lost_quorum]
