//! Lookups of SRV records at a server that each test starts itself.

#![allow(clippy::unwrap_used)] // helpers of tests are tests

#[path = "lookups/server.rs"]
mod server;

use std::time::Duration;

use dns::{Record, Resolver};
use tokio::net::UdpSocket;

const ZONE: &str = "
    _etcd-client._tcp.a.test          2 0 2379 late.a.test
    _etcd-client._tcp.a.test          1 0 2379 early.a.test
    _etcd-client-ssl._tcp.a.test      9 0 443  secure.a.test
    _etcd-client-ssl-blue._tcp.a.test 0 0 1    blue.a.test
    _etcd-client._tcp.a.test.home     0 0 2    home.a.test
    _etcd-client._tcp.b.home          0 0 3    home.b.test
    _etcd-client._tcp.closed.test     0 0 0    .
    _etcd-client._tcp.odd.test        0 0 1    a/b.test
    _etcd-server._tcp.a.test          0 0 2380 peer.a.test";

async fn clients(resolver: &Resolver, domain: &str, suffix: &str) -> String {
    match resolver.clients(domain, suffix).await {
        Ok(found) => found.records.iter().map(Record::url).collect::<Vec<_>>().join(" "),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn records_are_found_under_etcds_names_or_the_error_says_why_not() {
    let resolver = server::serve(ZONE).await;
    for (domain, suffix, expected) in [
        ("a.test", "", "https://secure.a.test:443 http://early.a.test:2379 http://late.a.test:2379"),
        ("a.test.", "blue", "https://blue.a.test:1"),
        ("none.test", "", "and lookup _etcd-client._tcp.none.test: no such host"),
        ("closed.test", "", "and lookup _etcd-client._tcp.closed.test: no such host"),
        ("odd.test", "", "the target \"a/b.test\" is no host name"),
        ("broken.test", "", "server misbehaving (ServerFailure)"),
        ("a..test", "", "invalid domain name"),
    ] {
        let found = clients(&resolver, domain, suffix).await;
        assert!(found.ends_with(expected), "{domain}: {found}");
    }
    let peers = resolver.peers("a.test", "").await.unwrap();
    assert_eq!(peers.records[0].url(), "http://peer.a.test:2380");
    assert!(peers.unanswered.is_none());
}

#[tokio::test]
async fn the_search_list_comes_after_or_before_the_name_itself() {
    let search = vec!["broken".to_owned(), "home.".to_owned()];
    let mut resolver = Resolver { search, ..server::serve(ZONE).await };
    assert_eq!(clients(&resolver, "b", "").await, "http://home.b.test:3");
    assert!(resolver.clients("b", "").await.unwrap().unanswered.is_some());
    assert!(clients(&resolver, "b.", "").await.ends_with("no such host"));
    assert!(clients(&resolver, "a.test", "").await.ends_with("http://late.a.test:2379"));
    resolver.ndots = 5;
    assert!(clients(&resolver, "a.test", "").await.ends_with("http://home.a.test:2"));
}

#[tokio::test]
async fn a_truncated_answer_is_asked_for_again_over_tcp() {
    let zone: String =
        (1..=60).map(|port| format!("_etcd-server._tcp.big.test 0 0 {port} m.big.test\n")).collect();
    let resolver = server::serve(&zone).await;
    for tcp_only in [false, true] {
        let resolver = Resolver { tcp_only, ..resolver.clone() };
        assert_eq!(resolver.peers("big.test", "").await.unwrap().records.len(), 60);
    }
}

#[tokio::test]
async fn the_next_server_is_asked_if_one_is_silent() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let working = server::serve(ZONE).await;
    let (servers, timeout) = (vec![silent.local_addr().unwrap()], Duration::from_millis(100));
    let mut resolver = Resolver { servers, timeout, ..working.clone() };
    assert!(clients(&resolver, "a.test", "").await.ends_with("i/o timeout"));
    resolver.servers.extend(working.servers);
    resolver.attempts = 300;
    assert_eq!(clients(&resolver, "a.test", "blue").await, "https://blue.a.test:1");
}

#[test]
fn heavier_records_come_first_more_often() {
    let record = |weight| Record { tls: false, host: "a".to_owned(), port: 1, priority: 0, weight };
    let first = (0..10_000).filter(|_| record(30).rank() < record(10).rank()).count();
    assert!((7000..8000).contains(&first), "{first}");
    assert!(record(1).rank() < record(0).rank());
}

#[test]
fn resolv_conf_names_servers_search_list_and_options() {
    let text = b"nameserver 192.0.2.1\nmystery\nnameserver ::1\nsearch a b\noptions ndots:5 timeout:2 attempts:3 use-vc\n";
    let expected = Resolver {
        servers: vec!["192.0.2.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()],
        search: vec!["a".to_owned(), "b".to_owned()],
        ndots: 5,
        timeout: Duration::from_secs(2),
        attempts: 3,
        tcp_only: true,
    };
    assert_eq!(Resolver::from_resolv_conf(text), expected);
    assert_eq!(Resolver::from_resolv_conf(b"").servers[0], "127.0.0.1:53".parse().unwrap());
}
