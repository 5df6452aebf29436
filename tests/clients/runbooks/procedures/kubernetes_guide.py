"""Kubernetes' guide to operating etcd, on members with mutual TLS and the --initial-* flags that kubeadm writes."""

from .site import Host, Site, bootstrap, check_cluster, parse_variables, save_and_destroy


def join_as_kubeadm(members: list[Host], new: Host) -> None:
    first = members[0]
    first.retry(f"etcdctl member add {new.name} --peer-urls={new.peer_url} --learner")
    new.start_etcd(f"{new.initial_flags([*members, new])} --initial-cluster-state=existing")
    first.retry(f"etcdctl member promote {first.find_member_id(new)}")


def restore_and_grow(site: Site) -> None:
    first, second = hosts = site.create_hosts(2, tls=True)
    bootstrap([first])
    save_and_destroy([first])
    assert "TOTAL KEYS" in first.run("etcdutl --write-out=table snapshot status ../snapshot.db")
    first.run("etcdutl --data-dir data snapshot restore ../snapshot.db")
    first.start_etcd(first.initial_flags([first]))
    check_cluster([first])

    # The restored member has etcdutl's default peer URL, which no other host reaches.
    member = first.run("etcdctl member list | grep http://localhost:2380 | cut -d, -f1")
    first.run(f"etcdctl member update {member} --peer-urls={first.peer_url}")
    join_as_kubeadm([first], second)
    check_cluster(hosts)


def restore_into_mounted_directory(site: Site) -> None:
    """A data directory that is a mount point stays, and only its member/ is replaced."""
    (host,) = hosts = site.create_hosts(1)
    bootstrap(hosts)
    host.run("etcdctl snapshot save snapshot.db")
    for tool in ["etcdutl", "etcdutl", "etcdutl" if site.is_etcd else "binnacle utl"]:
        host.run("etcdctl put key later")
        host.stop()
        host.start_etcd(host.initial_flags(hosts))
        assert host.retry("etcdctl get key --print-value-only") == "later"

        host.stop()
        host.run(f"{tool} --data-dir new snapshot restore snapshot.db; rm -r data/member; mv new/member data")
        host.start_etcd(host.initial_flags(hosts))
        check_cluster(hosts)


def replace_failed_member(site: Site) -> None:
    failed, second, third, new = site.create_hosts(4, tls=True)
    bootstrap([failed, second, third])
    failed.kill()
    second.retry("etcdctl endpoint health")
    second.retry(f"etcdctl member remove {second.find_member_id(failed)}")
    new.env |= parse_variables(second.retry(f"etcdctl member add m4 --peer-urls={new.peer_url}"))
    # The guide exports only the other three variables.
    del new.env["ETCD_INITIAL_ADVERTISE_PEER_URLS"]
    new.start_etcd()
    check_cluster([second, third, new])


def restart_with_upgraded_manifests(site: Site) -> None:
    """`kubeadm upgrade` lists only the member itself, and drops --initial-cluster-state."""
    hosts = site.create_hosts(3, tls=True)
    bootstrap(hosts[:1])
    join_as_kubeadm(hosts[:1], hosts[1])
    join_as_kubeadm(hosts[:2], hosts[2])
    for host in hosts:
        host.stop()
        host.start_etcd(f"{host.initial_flags([host])} --feature-gates=InitialCorruptCheck=true")
        check_cluster(hosts)


PROCEDURES = [restore_and_grow, restore_into_mounted_directory, replace_failed_member, restart_with_upgraded_manifests]
