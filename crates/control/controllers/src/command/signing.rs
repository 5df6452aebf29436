//! The flags that name the CAs of the signers: one for all, or one for each signer that is to work.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::read;
use crate::auth::certificates::{CLIENT, KUBELET_CLIENT, KUBELET_SERVING, LEGACY};
use crate::auth::signer::Signer;

const OF_ONE_SIGNER: [&str; 4] =
    ["client_certificate", "kubelet_client_certificate", "kubelet_serving_certificate", "legacy_certificate"];

#[derive(Debug, clap::Args)]
pub(super) struct Signing {
    /// CA certificate that signs approved certificate signing requests
    #[arg(long = "cluster-signing-cert-file", value_name = "FILE", requires = "key", conflicts_with_all = OF_ONE_SIGNER)]
    certificate: Option<PathBuf>,
    /// Private key of that CA
    #[arg(long = "cluster-signing-key-file", value_name = "FILE", requires = "certificate", conflicts_with_all = OF_ONE_SIGNER)]
    key: Option<PathBuf>,
    /// CA certificate of the signer kubernetes.io/kube-apiserver-client
    #[arg(
        long = "cluster-signing-kube-apiserver-client-cert-file",
        value_name = "FILE",
        requires = "client_key"
    )]
    client_certificate: Option<PathBuf>,
    /// Private key of that CA
    #[arg(
        long = "cluster-signing-kube-apiserver-client-key-file",
        value_name = "FILE",
        requires = "client_certificate"
    )]
    client_key: Option<PathBuf>,
    /// CA certificate of the signer kubernetes.io/kube-apiserver-client-kubelet
    #[arg(
        long = "cluster-signing-kubelet-client-cert-file",
        value_name = "FILE",
        requires = "kubelet_client_key"
    )]
    kubelet_client_certificate: Option<PathBuf>,
    /// Private key of that CA
    #[arg(
        long = "cluster-signing-kubelet-client-key-file",
        value_name = "FILE",
        requires = "kubelet_client_certificate"
    )]
    kubelet_client_key: Option<PathBuf>,
    /// CA certificate of the signer kubernetes.io/kubelet-serving
    #[arg(
        long = "cluster-signing-kubelet-serving-cert-file",
        value_name = "FILE",
        requires = "kubelet_serving_key"
    )]
    kubelet_serving_certificate: Option<PathBuf>,
    /// Private key of that CA
    #[arg(
        long = "cluster-signing-kubelet-serving-key-file",
        value_name = "FILE",
        requires = "kubelet_serving_certificate"
    )]
    kubelet_serving_key: Option<PathBuf>,
    /// CA certificate of the signer kubernetes.io/legacy-unknown
    #[arg(long = "cluster-signing-legacy-unknown-cert-file", value_name = "FILE", requires = "legacy_key")]
    legacy_certificate: Option<PathBuf>,
    /// Private key of that CA
    #[arg(
        long = "cluster-signing-legacy-unknown-key-file",
        value_name = "FILE",
        requires = "legacy_certificate"
    )]
    legacy_key: Option<PathBuf>,
    /// Longest validity of a signed certificate [default: 8760h]
    #[arg(long = "cluster-signing-duration", value_parser = duration::parse, value_name = "DURATION")]
    pub(super) duration: Option<Duration>,
}

impl Signing {
    pub(super) fn for_all(&self) -> Result<Option<Arc<Signer>>, Box<dyn Error>> {
        self.load(&self.certificate, &self.key)
    }

    pub(super) fn by_name(&self) -> Result<BTreeMap<String, Arc<Signer>>, Box<dyn Error>> {
        let mut signers = BTreeMap::new();
        for (name, certificate, key) in [
            (CLIENT, &self.client_certificate, &self.client_key),
            (KUBELET_CLIENT, &self.kubelet_client_certificate, &self.kubelet_client_key),
            (KUBELET_SERVING, &self.kubelet_serving_certificate, &self.kubelet_serving_key),
            (LEGACY, &self.legacy_certificate, &self.legacy_key),
        ] {
            let signer = self.load(certificate, key).map_err(|error| format!("{name}: {error}"))?;
            signers.extend(signer.map(|signer| (name.to_owned(), signer)));
        }
        Ok(signers)
    }

    fn load(
        &self,
        certificate: &Option<PathBuf>,
        key: &Option<PathBuf>,
    ) -> Result<Option<Arc<Signer>>, Box<dyn Error>> {
        let Some((certificate, key)) = certificate.as_ref().zip(key.as_ref()) else { return Ok(None) };
        let signer = Signer::new(&read(certificate)?, &read(key)?)?;
        Ok(Some(Arc::new(signer.with_validity_max(self.duration))))
    }
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use crate::command::parse_options;

    #[test]
    fn a_certificate_needs_its_key_and_a_ca_for_all_excludes_the_others() {
        let pair = ["kubelet-serving-cert", "kubelet-serving-key"];
        for (files, expected) in [
            (pair.to_vec(), None),
            (vec!["cert", "key"], None),
            (vec!["kubelet-serving-cert"], Some(ErrorKind::MissingRequiredArgument)),
            (vec!["legacy-unknown-key"], Some(ErrorKind::MissingRequiredArgument)),
            ([pair, ["cert", "key"]].concat(), Some(ErrorKind::ArgumentConflict)),
        ] {
            let flags = files.iter().map(|file| format!("--cluster-signing-{file}-file=a").into());
            assert_eq!(parse_options(flags.collect()).err().map(|error| error.kind()), expected, "{files:?}");
        }
    }
}
