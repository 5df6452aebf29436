//! The default pull policy of an image. Source: the grammar of references in `github.com/distribution/reference`.

use std::sync::LazyLock;

use regex::Regex;

const REPOSITORY_BYTES_MAX: usize = 255;

/// Captures the repository of a name without tag and digest.
static NAME: LazyLock<Regex> = LazyLock::new(|| {
    let label = "[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?";
    let registry = format!(r"(?:{label}(?:\.{label})*|\[[a-fA-F0-9:]+\])(?::[0-9]+)?");
    let part = "[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*";
    Regex::new(&format!("^(?:{registry}/)?({part}(?:/{part})*)$")).expect("is a valid pattern")
});

/// `Always` for a valid reference with the tag `latest`, or with neither tag nor digest.
pub(crate) fn pull_policy(image: &str) -> &'static str {
    let (tagged, digest) =
        image.split_once('@').map_or((image, None), |(tagged, digest)| (tagged, Some(digest)));
    let is_latest = match tagged.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
        Some((name, tag)) => tag == "latest" && digest.is_none_or(is_digest) && is_name(name),
        // 64 hexadecimal digits are the ID of an image.
        None => digest.is_none() && !is_hexadecimal(image, 64) && is_name(image),
    };
    if is_latest { "Always" } else { "IfNotPresent" }
}

fn is_name(name: &str) -> bool {
    // A name without a slash is short for `library/name`.
    let implied = if name.contains('/') { 0 } else { "library/".len() };
    NAME.captures(name).is_some_and(|found| implied + found[1].len() <= REPOSITORY_BYTES_MAX)
}

fn is_digest(digest: &str) -> bool {
    let algorithms = [("sha256:", 64), ("sha384:", 96), ("sha512:", 128)];
    algorithms
        .iter()
        .any(|(name, digits)| digest.strip_prefix(name).is_some_and(|sum| is_hexadecimal(sum, *digits)))
}

fn is_hexadecimal(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}
