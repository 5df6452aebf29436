//! The escapes of Go's `encoding/json`, for embedded JSON that Kubernetes compares byte by byte.

use std::borrow::Cow;

const ESCAPES: [(char, &str); 5] =
    [('<', r"\u003c"), ('>', r"\u003e"), ('&', r"\u0026"), ('\u{2028}', r"\u2028"), ('\u{2029}', r"\u2029")];

/// Whether objects of this kind contain a `runtime.RawExtension`, which Go keeps as the bytes that it has received.
pub fn has_raw_extension(api_version: &str, kind: &str) -> bool {
    match kind {
        "ControllerRevision" => api_version.starts_with("apps/"),
        "DeviceClass" | "ResourceClaim" | "ResourceClaimTemplate" => {
            api_version.starts_with("resource.k8s.io/")
        }
        _ => false,
    }
}

/// Adds the escapes that Go writes and serde_json does not. In JSON, these characters occur only inside of strings.
pub fn escape(json: &[u8]) -> Cow<'_, [u8]> {
    match std::str::from_utf8(json) {
        Ok(text) if ESCAPES.iter().any(|(plain, _)| text.contains(*plain)) => {
            let escaped =
                ESCAPES.iter().fold(text.to_owned(), |text, (plain, escape)| text.replace(*plain, escape));
            Cow::Owned(escaped.into_bytes())
        }
        _ => Cow::Borrowed(json),
    }
}
