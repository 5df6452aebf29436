//! Continue tokens, which kube-apiserver and earlier releases also read and write.
//!
//! The format is in docs/internals/formats.md. In both functions, `namespace` is the one to which the list is limited
//! (empty if there is none), and the start is a whole item, `namespace/name`.

use std::fmt::Display;

use apimachinery::status::Status;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::json;

use crate::item;

const VERSION: &str = "meta.k8s.io/v1";
/// Releases up to 0.3.0 would take a relative start for a whole item and return a wrong page. They cannot parse this
/// number, so they reject the token. kube-apiserver skips the unknown field.
const RELATIVE_MARK: &str = r#","relative":1e999"#;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Token {
    v: String,
    rv: i64,
    start: String,
}

/// Without a revision, the list continues at the current one.
pub(super) fn encode(revision: Option<i64>, namespace: &str, start: &str) -> String {
    let (start, mark) = match start.split_once('/') {
        Some((first, name)) if first == namespace => (name, RELATIVE_MARK),
        _ => (start, ""),
    };
    let (revision, start) = (revision.unwrap_or(-1), json!(start));
    URL_SAFE_NO_PAD.encode(format!(r#"{{"v":"{VERSION}","rv":{revision},"start":{start}{mark}}}"#))
}

/// Returns the revision and the start.
pub(super) fn decode(token: &str, namespace: &str) -> Result<(Option<i64>, String), Status> {
    let text = URL_SAFE_NO_PAD.decode(token.trim_end_matches('=')).map_err(reject)?;
    // Our own decoder cannot skip the mark, but it words syntax errors as Go does.
    let explain = |error| apimachinery::json::decode(&text).err().map_or_else(|| reject(error), reject);
    let Token { v, rv, start } = serde_json::from_slice(&text).map_err(explain)?;
    if v != VERSION {
        return Err(reject(format!("server does not recognize this encoded version {v}")));
    }
    if rv == 0 {
        return Err(reject("incorrect encoded start resourceVersion (version meta.k8s.io/v1)"));
    }
    if start.is_empty() {
        return Err(reject("encoded start key empty (version meta.k8s.io/v1)"));
    }

    let relative = start.strip_prefix('/').unwrap_or(&start);
    if !relative.is_empty() && relative.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err(reject(&start));
    }
    // A name has no slash, so a start that begins with the namespace is a whole item, as 0.3.0 always writes it.
    let is_whole = relative.split_once('/').is_some_and(|(first, _)| first == namespace);
    Ok(((rv > 0).then_some(rv), item(if is_whole { "" } else { namespace }, relative)))
}

fn reject(reason: impl Display) -> Status {
    Status::bad_request(format!("invalid continue token: continue key is not valid: {reason}"))
}
