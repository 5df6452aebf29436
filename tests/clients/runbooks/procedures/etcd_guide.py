"""etcd's operations guide for 3.6: disaster recovery, runtime reconfiguration and maintenance."""

import json

from .site import Site, bootstrap, check_cluster, parse_variables, save_and_destroy


def restore_with_new_token(site: Site) -> None:
    hosts = site.create_hosts(3)
    bootstrap(hosts)
    save_and_destroy(hosts)
    for host in hosts:
        host.run(
            f"etcdutl snapshot restore ../snapshot.db --data-dir data {host.initial_flags(hosts)} --initial-cluster-token restored"
        )
        # The guide's start has no --initial-* flag.
        host.start_etcd(f"--name {host.name}")
    check_cluster(hosts)

    # A unit file still has those of the first start.
    hosts[0].stop()
    hosts[0].start_etcd(hosts[0].initial_flags(hosts))
    check_cluster(hosts)


def restore_with_revision_bump(site: Site) -> None:
    (host,) = hosts = site.create_hosts(1)
    bootstrap(hosts, "--wal-dir wal")
    save_and_destroy(hosts)

    restore = "etcdutl snapshot restore ../snapshot.db --bump-revision 1000000000 --mark-compacted --data-dir data --wal-dir wal"
    host.expect_failure(restore, 'wal-dir "wal" exists')
    host.run(f"rm -r wal; {restore}")
    host.start_etcd(f"{host.initial_flags(hosts)} --wal-dir wal")
    check_cluster(hosts)
    assert json.loads(host.run("etcdctl get key -w json"))["header"]["revision"] > 1_000_000_000
    host.expect_failure("etcdctl get key --rev 2", "required revision has been compacted")


def force_new_cluster(site: Site) -> None:
    first, second, _ = hosts = site.create_hosts(3)
    bootstrap(hosts)
    for host in hosts:
        host.kill()
    first.start_etcd(f"{first.initial_flags(hosts)} --force-new-cluster")
    check_cluster([first])

    first.stop()
    first.start_etcd(first.initial_flags(hosts))
    second.env |= parse_variables(first.retry(f"etcdctl member add m2 --peer-urls={second.peer_url}"))
    second.run("rm -r data")
    second.start_etcd()
    check_cluster([first, second])


def move_member(site: Site) -> None:
    """The peer URL is updated and the data directory is copied, while --initial-cluster keeps the former URL."""
    first, second, old, new = site.create_hosts(4)
    bootstrap([first, second, old])
    old.stop()
    first.retry(f"etcdctl member update {first.find_member_id(old)} --peer-urls={new.peer_url}")

    new.name = old.name
    new.run(f"cp -a {old.home}/data .")
    new.start_etcd(f"{old.initial_flags([first, second, old])} --initial-advertise-peer-urls {new.peer_url}")
    check_cluster([first, second, new])
    assert new.client_url in first.run("etcdctl member list")


def add_learner_and_remove_it(site: Site) -> None:
    first, second, third = hosts = site.create_hosts(3)
    bootstrap([first, second])
    third.env |= parse_variables(first.retry(f"etcdctl member add m3 --peer-urls={third.peer_url} --learner"))
    learner = first.find_member_id(third)
    first.expect_failure("etcdctl member add m4 --peer-urls=http://192.168.7.4:2380 --learner", "too many learner")
    first.expect_failure(f"etcdctl member promote {learner}", "in sync with leader")
    first.expect_failure("etcdctl member promote 12345abcde", "member not found")

    third.start_etcd()
    first.retry(f"etcdctl member promote {learner}")
    check_cluster(hosts)
    first.expect_failure(f"etcdctl member promote {learner}", "can only promote a learner member")

    first.retry(f"etcdctl member remove {learner}")
    assert "permanently removed from the cluster" in third.wait_for_exit()
    third.start_etcd()
    restarted = third.process
    assert "permanently removed from the cluster" in third.wait_for_exit()
    assert restarted and restarted.entry.returncode == (0 if site.is_etcd else 1)
    check_cluster([first, second])


def recover_from_full_quota(site: Site) -> None:
    (host,) = hosts = site.create_hosts(1)
    bootstrap(hosts, f"--quota-backend-bytes={16 << 20}")
    host.expect_failure(
        "for _ in {1..64}; do head -c 1M /dev/urandom | etcdctl put large; done", "database space exceeded"
    )
    host.retry("etcdctl alarm list | grep alarm:NOSPACE")

    revision = host.run("etcdctl --endpoints=:2379 endpoint status --write-out=json | grep -oP '\"revision\":\\K\\d+'")
    assert host.run(f"etcdctl compact {revision}") == f"compacted revision {revision}"
    assert "Finished defragmenting" in host.run("etcdctl defrag --cluster")
    assert "alarm:NOSPACE" in host.run("etcdctl alarm disarm")
    host.run("etcdctl put small 1")


PROCEDURES = [
    restore_with_new_token,
    restore_with_revision_bump,
    force_new_cluster,
    move_member,
    add_learner_and_remove_it,
    recover_from_full_quota,
]
