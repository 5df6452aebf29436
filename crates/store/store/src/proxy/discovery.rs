//! Finds the members behind the gateway by DNS SRV records.
//!
//! Invariants: unless the operator accepts insecure records, a member is used only if its record names TLS and it
//! accepts a connection. Source: etcd server/etcdmain/util.go `discoverEndpoints`.

use futures_util::future::join_all;
use tokio::time;
use tokio_rustls::TlsConnector;
use wire::ClientTls;

use super::{CONNECT_TIME_MAX, GatewayError, dial};

/// The flags of the discovery. An empty text is a flag that is not given.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub domain: String,
    pub suffix: String,
    pub insecure: bool,
    pub ca_file: String,
}

impl Options {
    pub(super) fn check(&self) -> Result<(), GatewayError> {
        let given = [
            ("discovery-srv-name", !self.suffix.is_empty()),
            ("insecure-discovery", self.insecure),
            ("trusted-ca-file", !self.ca_file.is_empty()),
        ];
        match given.into_iter().find(|(_, is_given)| *is_given) {
            Some((flag, _)) if self.domain.is_empty() => Err(GatewayError::Discovery(flag)),
            _ => Ok(()),
        }
    }

    /// The records that may be used. If there are none, the gateway uses `--endpoints`.
    pub(super) async fn members(
        &self,
        resolver: impl FnOnce() -> dns::Resolver,
    ) -> Result<Vec<dns::Record>, GatewayError> {
        if self.domain.is_empty() {
            return Ok(Vec::new());
        }
        let records = resolver().clients(&self.domain, &self.suffix).await?.records;
        if self.insecure {
            return Ok(records);
        }
        let tls = self.tls()?;
        let checked = records.into_iter().map(async |record| match self.validate(&record, tls.as_ref()).await {
            Ok(()) => Some(record),
            Err(error) => {
                tracing::warn!(endpoint = record.url(), %error, "failed to validate a discovered endpoint");
                None
            }
        });
        Ok(join_all(checked).await.into_iter().flatten().collect())
    }

    fn tls(&self) -> Result<Option<TlsConnector>, GatewayError> {
        if self.ca_file.is_empty() {
            return Ok(None);
        }
        let ca_pem =
            Some(std::fs::read(&self.ca_file).map_err(|error| GatewayError::Authority(error.to_string()))?);
        let settings = ClientTls { ca_pem, ..ClientTls::default() }.settings();
        Ok(Some(settings.map_err(|error| GatewayError::Authority(error.to_string()))?.into()))
    }

    async fn validate(&self, record: &dns::Record, tls: Option<&TlsConnector>) -> std::io::Result<()> {
        if !record.tls {
            return Err(std::io::Error::other("it is insecure"));
        }
        let stream = dial(&format!("{}:{}", record.host, record.port)).await?;
        if let Some(tls) = tls {
            let domain =
                self.domain.trim_end_matches('.').to_owned().try_into().map_err(std::io::Error::other)?;
            time::timeout(CONNECT_TIME_MAX, tls.connect(domain, stream)).await??;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "../../../../base/dns/tests/lookups/server.rs"]
mod dns_server;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::net::TcpListener;

    use super::*;

    /// A TLS server with a certificate for `name`. Returns its port and the certificate.
    async fn server(name: &str) -> (u16, String) {
        let pair = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let config = rustls::ServerConfig::builder_with_provider(Arc::new(certificates::provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![pair.cert.der().clone()],
                pair.signing_key.serialize_der().try_into().unwrap(),
            );
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                drop(acceptor.accept(stream).await);
            }
        });
        (port, pair.cert.pem())
    }

    #[tokio::test]
    async fn records_are_checked_as_far_as_the_flags_say() {
        let ((ours, our_pem), (other, other_pem)) = (server("a.test").await, server("127.0.0.1").await);
        let zone = format!(
            "_etcd-client-ssl._tcp.a.test 1 0 {ours} 127.0.0.1
             _etcd-client-ssl._tcp.a.test 2 0 {other} 127.0.0.1
             _etcd-client._tcp.a.test 3 0 {ours} 127.0.0.1"
        );
        let resolver = dns_server::serve(&zone).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, our_pem + &other_pem).unwrap();
        let path = file.path().to_str().unwrap();
        for (insecure, ca_file, expected) in
            [(true, "", &[1, 2, 3][..]), (false, "", &[1, 2]), (false, path, &[1])]
        {
            let options =
                Options { domain: "a.test".into(), insecure, ca_file: ca_file.into(), ..Options::default() };
            let records = options.members(|| resolver.clone()).await.unwrap();
            assert_eq!(records.iter().map(|record| record.priority).collect::<Vec<_>>(), expected);
        }
    }
}
