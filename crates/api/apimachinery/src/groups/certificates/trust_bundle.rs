//! ClusterTrustBundle: certificates of authorities that pods can mount.
//!
//! Not here: the permission to attest for a signer (admission).

use std::collections::BTreeMap;

use super::x509::{self, Block, CERTIFICATE};
use crate::checks::{metadata, signer};
use crate::printer::{self, Column, NAME, Now, cells, column};
use crate::strategy::{Options, Strategy};
use crate::views::Cursor;
use crate::views::certificatesv1::{ClusterTrustBundle, ClusterTrustBundleAt};
use crate::{Value, names};

const SIZE_BYTES_MAX: usize = 1 << 20;

pub(crate) struct ClusterTrustBundleStrategy;

impl<'a> Strategy<'a> for ClusterTrustBundleStrategy {
    type Object = ClusterTrustBundle<'a>;

    /// The format of the name depends on the signer.
    const OPTIONS: Options = Options { name_format: |_| Vec::new(), ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("SignerName", "The signer whose certificates the bundle verifies.")];

    fn validate(bundle: ClusterTrustBundleAt<'_>, _old: Option<ClusterTrustBundle<'_>>) {
        let (metadata, signer) = (bundle.metadata(), bundle.spec().signer_name());
        for (name, is_prefix) in [(metadata.generate_name(), true), (metadata.name(), false)] {
            let reasons = name_errors(signer.text(), name.text(), is_prefix);
            reasons.into_iter().filter(|_| !name.is_empty()).for_each(|why| name.invalid(why));
        }
        if !signer.is_empty() {
            signer::name(&signer);
        }
        anchors(&bundle.spec().trust_bundle());
    }

    fn validate_update(bundle: ClusterTrustBundleAt<'_>, old: ClusterTrustBundle<'_>) {
        let signer = bundle.spec().signer_name();
        if signer.text() != old.spec().signer_name() {
            signer.invalid_as(signer.text(), "field is immutable");
        }
    }

    fn cells(bundle: ClusterTrustBundle<'_>, _now: Now) -> Vec<Value> {
        cells![bundle.metadata().name(), printer::or(bundle.spec().signer_name(), "<none>")]
    }
}

fn name_errors(signer: &str, name: &str, is_prefix: bool) -> Vec<String> {
    let start = format!("{}:", signer.replace('/', ":"));
    let own = match (signer, name.strip_prefix(&start)) {
        ("", _) if name.contains(':') => {
            return vec![
                r#"ClusterTrustBundle without signer name must not have ":" in its name"#.to_owned(),
            ];
        }
        ("", _) => name,
        (_, Some(own)) => own,
        (_, None) => {
            return vec![format!(
                "ClusterTrustBundle for signerName {signer} must be named with prefix {start}"
            )];
        }
    };
    match is_prefix {
        true => names::dns1123_subdomain(&metadata::as_name(own)),
        false => names::dns1123_subdomain(own),
    }
}

fn anchors(pem: &Cursor<'_>) {
    if pem.text().len() > SIZE_BYTES_MAX {
        return pem.too_long(SIZE_BYTES_MAX);
    }
    let refuse = |why: String| pem.invalid_as("<value omitted>", why);
    let (errors_before, mut places) = (pem.error_count(), BTreeMap::<Vec<u8>, Vec<String>>::new());
    for (index, block) in x509::blocks(pem.text()).enumerate() {
        match fault(&block) {
            Some(fault) => refuse(format!("entry {index} {fault}")),
            None => places.entry(block.der).or_default().push(index.to_string()),
        }
    }
    if pem.error_count() > errors_before {
        return;
    }
    if places.is_empty() {
        refuse("at least one trust anchor must be provided".to_owned());
    }
    for indexes in places.values().filter(|indexes| indexes.len() > 1) {
        refuse(format!("duplicate trust anchor (indices [{}])", indexes.join(" ")));
    }
}

fn fault(block: &Block<'_>) -> Option<String> {
    Some(match block.certificate() {
        _ if block.label != CERTIFICATE => format!("has bad block type: {}", block.label),
        _ if block.has_headers => "has PEM block headers".to_owned(),
        None => "does not parse as X.509".to_owned(),
        Some(certificate) if !certificate.is_ca() => "does not have the CA bit set".to_owned(),
        Some(_) => return None,
    })
}
