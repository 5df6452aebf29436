"""The flags with which a member starts, with and without data, and the places where the tools take flags."""

from .site import READY, Host, Site, bootstrap, check_cluster

PEER = "http://192.168.7.1:2380"
OWN = f"--name m1 --initial-advertise-peer-urls {PEER}"
CERTIFICATE = "--cert-file own.crt --key-file own.key"

ACCEPTED = [
    f"{OWN} --initial-cluster-token other",
    f"{OWN} --initial-cluster m1=http://m1.test:2380",
    f"{OWN} --initial-cluster default=http://localhost:2380",
    f"{OWN} --initial-cluster m1={PEER},",
    f"--name m1 --listen-peer-urls http://0.0.0.0:2380 --initial-cluster m1={PEER}",
    f"--listen-peer-urls {PEER},{PEER}",
    "--listen-client-urls http://127.0.0.1:2379,unix:$PWD/socket --advertise-client-urls http://127.0.0.1:2379",
    "--config-file listen.yaml",
    "--auto-compaction-retention ''",
    "--auto-compaction-mode revision --auto-compaction-retention 5m",
    "--bcrypt-cost 0 --metrics none --self-signed-cert-validity 0",
    "--snapshot-count 0 --max-concurrent-streams 0 --auth-token-ttl 0 --grpc-keepalive-timeout 0",
    "--quota-backend-bytes 8_000_000_000 --max-request-bytes 0x200000",
    "--client-cert-auth --peer-client-cert-auth",
    "--log-level INFO",
    "-v --peer-election-timeout=100 --",
]
ACCEPTED_ONLY_WITH_DATA = [
    f"{OWN} --initial-cluster m2=http://192.168.7.2:2380",
    f"{OWN} --initial-cluster m1=http://192.168.7.2:2380",
    f"{OWN} --initial-cluster m1={PEER},m2={PEER}",
    f"{OWN} --initial-cluster m1=192.168.7.1",
    f"{OWN} --initial-cluster m1",
    f"{OWN} --initial-cluster-state existing",
    f"--name m1 --initial-cluster m1={PEER}",
]
# Without data, etcd would wait for the other members or for the discovery service.
IGNORED_WITH_DATA = [
    f"{OWN} --initial-cluster m1={PEER},m2=http://192.168.7.2:2380",
    "--discovery http://127.0.0.1:1/token",
    "--discovery-token token --discovery-endpoints http://127.0.0.1:1",
    "--discovery-srv none.test",
]
REJECTED = [
    "--initial-cluster-state old",
    "--initial-advertise-peer-urls 192.168.7.1",
    f"--discovery-srv none.test --initial-cluster m1={PEER}",
    "--listen-client-urls http://127.0.0.1:2379",
    "--listen-peer-urls https://127.0.0.1:2380",
    "--listen-peer-urls http://192.168.7.2:2380",
    "--election-timeout 400",
    "--auto-compaction-mode daily",
    "--auto-compaction-retention -1",
    "--auth-token other",
    "--feature-gates Unknown=true",
    "--tls-min-version TLS1.1",
]
# docs/reference/compatibility.md lists these deliberate differences.
ONLY_ETCD_ACCEPTS = [
    f"{CERTIFICATE} --client-cert-auth",
    f"{CERTIFICATE} --client-cert-allowed-hostname m1.test",
    "--cert-file own.crt",
    "--cert-file missing.crt --key-file missing.key",
    "--cipher-suites TLS_RSA_WITH_RC4_128_SHA",
    "--grpc-keepalive-interval -1s",
    "--config=listen.yaml",
]


def serves_with(host: Host, flags: str, has_data: bool) -> bool:
    host.run("rm -rf data socket" + ("; cp -a saved data" if has_data else ""))
    host.start(f"etcd --data-dir data --heartbeat-interval 100 --election-timeout 500 {flags}")
    serves = host.wait_for_log(READY) is not None
    if serves:
        assert host.retry("etcdctl get key --print-value-only") == ("saved" if has_data else "")
    host.kill()
    return serves


def try_flags(site: Site) -> None:
    (host,) = site.create_hosts(1)
    host.run("ip route add default dev eth0")
    host.run("openssl req -x509 -newkey ed25519 -nodes -subj /CN=m1 -keyout own.key -out own.crt")
    host.run("echo '{data-dir: data, listen-client-urls: \"http://127.0.0.1:2379\"}' >listen.yaml")
    bootstrap([host])
    host.stop()
    host.run("mv data saved")

    # Each table maps whether the member has data to whether it serves.
    expectations = [
        (ACCEPTED, {False: True, True: True}),
        (ACCEPTED_ONLY_WITH_DATA, {False: False, True: True}),
        (IGNORED_WITH_DATA, {True: True}),
        (REJECTED, {False: False, True: False}),
        (ONLY_ETCD_ACCEPTS, {True: site.is_etcd}),
    ]
    wrong = [
        f"{flags}: {has_data=}, expected {serves=}"
        for rows, table in expectations
        for flags in rows
        for has_data, serves in table.items()
        if serves_with(host, flags, has_data) != serves
    ]
    assert not wrong, "\n".join(wrong)


def correct_first_start(site: Site) -> None:
    """A start that failed for a wrong address leaves nothing that overrules the corrected flags."""
    (host,) = site.create_hosts(1)
    host.start_etcd(
        "--name m1 --listen-peer-urls http://192.168.7.9:2380 --initial-advertise-peer-urls http://192.168.7.9:2380"
    )
    host.wait_for_exit()
    bootstrap([host])


def join_by_host_name(site: Site) -> None:
    """A joining member needs no --initial-advertise-peer-urls, and its URL is compared by address."""
    first, second = hosts = site.create_hosts(2)
    bootstrap([first])
    first.retry(f"etcdctl member add m2 --peer-urls {second.peer_url}")
    second.start_etcd(
        "--name m2 --initial-cluster-state existing --initial-cluster m1=http://m1.test:2380,m2=http://m2.test:2380"
    )
    check_cluster(hosts)


def place_tool_flags(site: Site) -> None:
    source, mirror, client = site.create_hosts(3)
    bootstrap([source])
    source.run("etcdctl snapshot --endpoints 127.0.0.1:2379 save snapshot.db")
    for line in [
        "etcdutl --data-dir a snapshot restore snapshot.db",
        "etcdutl snapshot --data-dir b restore snapshot.db",
        "etcdutl --data-dir=c --skip-hash-check=true snapshot restore -- snapshot.db",
        "etcdutl snapshot restore --initial-memory-map-size 1048576 --data-dir d snapshot.db",
        f"etcdutl {OWN} --initial-cluster m1=http://m1.test:2380 snapshot restore snapshot.db",
        "ls -d {a,b,c,d,m1.etcd}/member",
        "etcdutl --data-dir a defrag",
        "etcdutl -w json snapshot status snapshot.db | grep totalKey",
        "etcdctl endpoint --cluster -wjson status | grep 192.168.7.1",
        "etcdctl --limit 1 --prefix=true get k | grep saved",
    ]:
        source.run(line)

    mirror.start_etcd()
    mirror.retry("etcdctl endpoint health")
    client.start(f"etcdctl --endpoints {source.client_url} --prefix k make-mirror {mirror.client_url}")
    mirror.retry("etcdctl get key | grep saved")


PROCEDURES = [try_flags, correct_first_start, join_by_host_name, place_tool_flags]
