//! Members that find each other by SRV records, or at a discovery service which is another member.

use std::{ffi::OsString, fs, time::Duration};

use futures_util::future::join_all;
use store::{ClusterState, Config, Discovery, Flags, SrvDiscovery, TlsFiles};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use wire::{etcdserverpb as pb, prefix_end};

use crate::{
    dns_server, login,
    one::{self, Member},
    secure::works,
    tls::Authority,
};

const SIZE: &str = "/_etcd/registry/t/_config/size";

type Unstarted = (Config, TempDir);

fn unstarted(name: &str) -> Unstarted {
    let folder = TempDir::new().unwrap();
    (one::config(name, &folder), folder)
}

async fn run(members: impl IntoIterator<Item = Unstarted>) -> Vec<Member> {
    join_all(members.into_iter().map(|(config, folder)| Member::run(config, folder, None))).await
}

async fn refusal(config: &Config) -> String {
    store::start(config.clone(), CancellationToken::new()).await.err().unwrap().to_string()
}

fn record(service: &str, host: &str, config: &Config) -> String {
    format!("_{service}._tcp.cluster.test 0 0 {} {host}\n", config.listen_peer_urls[0].port().unwrap())
}

async fn srv(zone: &str, suffix: &str) -> Option<Discovery> {
    let resolver = dns_server::serve(zone).await;
    Some(Discovery::Srv(SrvDiscovery { domain: "cluster.test".into(), suffix: suffix.into(), resolver }))
}

fn service(flags: &str) -> Option<Discovery> {
    let flags = Flags::parse(flags.split_whitespace().map(OsString::from), []).unwrap();
    Config::from_flags(&flags).unwrap().discovery
}

fn flags_for(service: &Member) -> String {
    format!("--discovery-token=t --discovery-endpoints={}", service.store().client_urls()[0])
}

#[tokio::test]
async fn members_find_each_other_by_srv_records_and_restart_without_them() {
    let mut members = ["a", "b"].map(unstarted);
    // 127.1 is another name for the advertised address, and needs no lookup.
    let mut zone: String =
        members.iter().map(|(config, _)| record("etcd-server-blue", "127.1", config)).collect();
    for (config, _) in &mut members {
        config.discovery = srv(&zone, "blue").await;
    }
    let (mut third, folder) = unstarted("c");
    third.discovery = srv(&zone, "blue").await;
    assert!(refusal(&third).await.starts_with("cannot find local etcd member \"c\" in SRV records"));
    third.discovery = srv(&zone, "").await;
    assert!(refusal(&third).await.ends_with("lookup _etcd-server._tcp.cluster.test: no such host"));
    let mut members = run(members).await;
    works(&members).await;

    let peer_ur_ls = vec![format!("http://127.1:{}", third.listen_peer_urls[0].port().unwrap())];
    members[0]
        .client
        .cluster
        .clone()
        .member_add(pb::MemberAddRequest { peer_ur_ls, is_learner: true })
        .await
        .unwrap();
    zone += &record("etcd-server-blue", "127.1", &third);
    third.discovery = srv(&zone, "blue").await;
    third.initial_cluster_state = ClusterState::Existing;
    let third = Member::run_unready(third, folder, None).await;
    let cluster_id = |member: &Member| member.store().handle().identity().cluster_id;
    assert_eq!(cluster_id(&third), cluster_id(&members[0]));
    third.stop().await;

    let (mut config, folder) = members.remove(0).stop_and_keep().await;
    config.discovery = srv("", "blue").await;
    members.push(Member::run(config, folder, None).await);
    assert!(members[1].get("k1").await.is_some());
    join_all(members.into_iter().map(Member::stop)).await;
}

#[tokio::test]
async fn a_member_whose_first_start_was_interrupted_still_knows_the_others() {
    let [(mut config, folder), (other, _other_folder)] = ["a", "b"].map(unstarted);
    let zone = [&config, &other].map(|config| record("etcd-server", "127.0.0.1", config)).concat();
    config.discovery = srv(&zone, "").await;
    let (mut config, folder) = Member::run_unready(config, folder, None).await.stop_and_keep().await;
    // What a start has written before its log.
    fs::remove_dir_all(config.data_dir.join("member/wal")).unwrap();
    fs::remove_file(config.data_dir.join("member/state.redb")).unwrap();
    config.discovery = srv("", "").await;
    let member = Member::run_unready(config, folder, None).await;
    let voters = async {
        loop {
            match member.store().handle().voters().first() {
                Some(voters) if !voters.is_empty() => break voters.len(),
                _ => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    assert_eq!(tokio::time::timeout(Duration::from_secs(60), voters).await.unwrap(), 2);
    member.stop().await;
}

#[tokio::test]
async fn without_a_ca_a_peer_must_have_a_certificate_for_the_domain() {
    let secure = async |host: &str| {
        // Members that share a certificate trust it without a CA.
        let (certificate, key) = Authority::new().sign_for("peer", host, 1);
        let mut members = ["a", "b"].map(unstarted);
        let zone: String =
            members.iter().map(|(config, _)| record("etcd-server-ssl", "127.0.0.1", config)).collect();
        for (config, folder) in &mut members {
            let (cert_file, key_file) = (folder.path().join("crt"), folder.path().join("key"));
            fs::write(&cert_file, &certificate).unwrap();
            fs::write(&key_file, &key).unwrap();
            config.peer_tls = Some(TlsFiles { cert_file, key_file, ..Default::default() });
            config.listen_peer_urls[0].tls = true;
            config.initial_advertise_peer_urls[0].tls = true;
            config.discovery = srv(&zone, "").await;
        }
        members
    };
    let members = run(secure("cluster.test").await).await;
    works(&members).await;
    join_all(members.into_iter().map(Member::stop)).await;

    let [(first, folder), (mut second, _second_folder)] = secure("127.0.0.1").await;
    let first = Member::run_unready(first, folder, None).await;
    second.initial_cluster_state = ClusterState::Existing;
    let refused = refusal(&second).await;
    assert!(refused.starts_with("--initial-cluster-state=existing: no peer answered"), "{refused}");
    first.stop().await;
}

#[tokio::test]
async fn members_register_at_a_discovery_service_and_restart_without_it() {
    let registry = Member::start().await;
    let discovery = service(&flags_for(&registry));
    let [mut first, mut second, (mut late, _folder)] = ["a", "b", "c"].map(unstarted);
    (first.0.discovery, second.0.discovery, late.discovery) =
        (discovery.clone(), discovery.clone(), discovery);
    assert!(refusal(&late).await.starts_with("discovery: size key not found"));
    registry.put(SIZE, "0").await;
    assert!(refusal(&late).await.starts_with("discovery: size key is bad"));
    registry.put(SIZE, "2").await;
    registry.put("/_etcd/registry/t/members/junk", "no member").await;
    let mut watch = registry.watch().await;
    watch.create(one::prefix("/_etcd/registry/t/members/")).await;
    let after_the_first = async {
        watch.events(1).await;
        run([second]).await
    };
    let (mut members, others) = tokio::join!(run([first]), after_the_first);
    members.extend(others);
    works(&members).await;
    assert!(refusal(&late).await.starts_with("discovery: cluster is full"));
    late.initial_cluster_state = ClusterState::Existing;
    assert!(refusal(&late).await.starts_with("discovery URL should not be set when joining"));

    for member in &members {
        let key = format!("/_etcd/registry/t/members/{:x}", member.store().handle().identity().member_id);
        let Config { name, initial_advertise_peer_urls, .. } = member.config();
        assert_eq!(
            registry.get(&key).await.unwrap().value,
            format!("{name}={}", initial_advertise_peer_urls[0])
        );
    }
    let all = pb::RangeRequest { key: "/".into(), range_end: prefix_end(b"/"), ..Default::default() };
    assert_eq!(registry.client.kv.clone().range(all).await.unwrap().into_inner().count, 4);
    drop(watch);
    registry.stop().await;
    let restarted = members.remove(0).restart().await;
    assert!(restarted.get("k1").await.is_some());
    join_all(members.into_iter().chain([restarted]).map(Member::stop)).await;
}

#[tokio::test]
async fn a_member_logs_in_at_the_discovery_service_or_says_why_it_is_refused() {
    let registry = Member::start_with(|config| config.bcrypt_cost = 4).await;
    registry.put(SIZE, "1").await;
    login::with_users(&registry).await;
    let (mut config, folder) = unstarted("a");
    for (flags, reason) in [
        ("", "user name is empty"),
        ("--discovery-user=root --discovery-password=wrong", "invalid user ID or password"),
    ] {
        config.discovery = service(&format!("{} {flags}", flags_for(&registry)));
        let refused = refusal(&config).await;
        assert!(refused.ends_with(reason), "{refused}");
        assert!(!format!("{config:?}").contains("wrong"));
    }
    config.discovery = service(&format!("{} --discovery-user=root:pw", flags_for(&registry)));
    Member::run(config, folder, None).await.stop().await;
    registry.stop().await;
}

#[tokio::test]
async fn a_member_waits_for_an_absent_discovery_service_until_it_is_stopped() {
    let service_port = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (mut config, _folder) = unstarted("a");
    let endpoint = service_port.local_addr().unwrap();
    config.discovery = service(&format!("--discovery-token=t --discovery-endpoints={endpoint}"));
    let shutdown = CancellationToken::new();
    let hang_up_twice = async {
        for _ in 0..2 {
            drop(service_port.accept().await.unwrap());
        }
        shutdown.cancel();
    };
    let (started, ()) = tokio::join!(store::start(config, shutdown.clone()), hang_up_twice);
    assert_eq!(started.err().unwrap().to_string(), "discovery was interrupted");
}
