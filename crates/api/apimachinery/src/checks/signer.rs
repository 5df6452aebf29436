//! The names of the signers of certificates, and what pods may ask of them.

use crate::names;
use crate::status::quote;
use crate::views::{Cursor, TextMapAt};

/// A domain, `/`, a namespace, `.` and a name.
const NAME_LENGTH_MAX: usize = 571;
const ANNOTATIONS_BYTES_MAX: usize = 256 << 10;

pub(crate) fn name(name: &Cursor<'_>) {
    if !name.require("") {
        return;
    }
    let Some((domain, path)) = name.text().split_once('/').filter(|(_, path)| !path.contains('/')) else {
        return name
            .invalid("must be a fully qualified domain and path of the form 'example.com/signer-name'");
    };
    let check = |part: &str, format: fn(&str) -> Vec<String>| {
        if let Some(label) = part.split('.').find(|label| !format(label).is_empty()) {
            for why in format(label) {
                name.invalid_as(part, format!("validating label {}: {why}", quote(label)));
            }
        }
    };
    if domain.len() > names::SUBDOMAIN_LENGTH_MAX {
        name.too_long(names::SUBDOMAIN_LENGTH_MAX);
    }
    check(domain, names::dns1123_label);
    if !domain.contains('.') {
        name.invalid_as(domain, "should be a domain with at least two segments separated by dots");
    }
    check(path, names::dns1123_subdomain);
    name.max_bytes(NAME_LENGTH_MAX);
}

/// Of a pod's certificate from this signer.
pub(crate) fn lifetime_s_max(signer: &str) -> i64 {
    let domain = signer.split('/').next().unwrap_or_default();
    let days = if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { 1 } else { 91 };
    days * 86_400
}

/// What a pod tells its signer.
pub(crate) fn user_annotations(annotations: TextMapAt<'_>) {
    let mut size_bytes = 0;
    for (key, value) in annotations.entries() {
        size_bytes += key.len() + value.text().len();
        let key = key.to_lowercase();
        if key.is_empty() {
            annotations.required("");
        } else if !names::qualified_name(&key).is_empty() {
            annotations.format_of(&key, names::qualified_name);
        } else if !key.contains('/') {
            annotations.invalid_as(key, "must be a domain-prefixed key (such as \"acme.io/foo\")");
        }
    }
    if size_bytes > ANNOTATIONS_BYTES_MAX {
        annotations.too_long(ANNOTATIONS_BYTES_MAX);
    }
}
