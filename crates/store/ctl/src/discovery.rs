//! The endpoints of a command line: from the SRV records of `--discovery-srv`, or from `--endpoints`.
//!
//! Source of the rules: etcdctl ctlv3/command/global.go `endpointsFromCmd`, `secureCfgFromCmd`.

use crate::{failure::Failure, flags::Line, output};

/// Returns the endpoints, separated by commas, and the name that their certificates must have instead of their hosts.
pub(crate) async fn endpoints(
    line: &Line,
    resolver: impl FnOnce() -> dns::Resolver,
) -> Result<(String, Option<&str>), Failure> {
    let (domain, listed) = (line.text("discovery-srv"), line.text("endpoints").to_owned());
    if domain.is_empty() {
        return Ok((listed, None));
    }
    let found = resolver().clients(domain, line.text("discovery-srv-name")).await;
    let records = found.map_err(Failure::error)?.records;
    let accepts_insecure = line.has("insecure-discovery");
    let mut urls = Vec::new();
    for record in records {
        match record.tls || accepts_insecure {
            true => urls.push(record.url()),
            false => output::error(&format!("ignoring discovered insecure endpoint {:?}", record.url())),
        }
    }
    let endpoints = if urls.is_empty() { listed } else { urls.join(",") };
    Ok((endpoints, (!accepts_insecure).then(|| domain.trim_end_matches('.'))))
}

#[cfg(test)]
#[path = "../../../base/dns/tests/lookups/server.rs"]
mod dns_server;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn srv_records_replace_the_endpoints_and_secure_ones_must_prove_the_domain() {
        let zone = "_etcd-client-ssl._tcp.a.test 0 0 1 s.test
                    _etcd-client._tcp.a.test 0 0 2 p.test
                    _etcd-client-blue._tcp.a.test 0 0 3 b.test";
        let resolver = dns_server::serve(zone).await;
        for (words, expected) in [
            ("--endpoints e:4", Some(("e:4", None))),
            ("--endpoints e:4 -d a.test", Some(("https://s.test:1,http://p.test:2", None))),
            ("-d a.test --discovery-srv-name blue", Some(("http://b.test:3", None))),
            ("-d a.test --insecure-discovery=false", Some(("https://s.test:1", Some("a.test")))),
            (
                "--endpoints e:4 -d a.test --discovery-srv-name blue --insecure-discovery=false",
                Some(("e:4", Some("a.test"))),
            ),
            ("-d b.test", None),
        ] {
            let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
            let line = Line::parse(&words, &[crate::flags::GLOBAL]).unwrap();
            let found = endpoints(&line, || resolver.clone()).await.ok();
            assert_eq!(found, expected.map(|(urls, name)| (urls.to_owned(), name)), "{words:?}");
        }
    }
}
