//! Bearer tokens of websockets, which cannot send an `Authorization` header: browsers name the token as a subprotocol.
//!
//! Source: apiserver request/websocket. Invariant: the token is removed from the header before the request goes on.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{CONNECTION, HeaderMap, HeaderValue, SEC_WEBSOCKET_PROTOCOL, UPGRADE};

const PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

fn is_websocket(headers: &HeaderMap) -> bool {
    let says = |name, word: &str| {
        let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|part| part.trim().eq_ignore_ascii_case(word))
    };
    says(CONNECTION, "upgrade") && says(UPGRADE, "websocket")
}

/// The token, if the request is a websocket with one.
pub(super) fn token(headers: &HeaderMap) -> Result<Option<String>, &'static str> {
    if !headers.contains_key(SEC_WEBSOCKET_PROTOCOL) || !is_websocket(headers) {
        return Ok(None);
    }
    let mut tokens = protocols(headers).filter_map(|protocol| protocol.strip_prefix(PREFIX));
    let Some(encoded) = tokens.next() else { return Ok(None) };
    if tokens.next().is_some() {
        return Err("multiple base64.bearer.authorization tokens specified");
    }
    let bytes =
        URL_SAFE_NO_PAD.decode(encoded).map_err(|_| "invalid base64.bearer.authorization token encoding")?;
    let token = String::from_utf8(bytes).map_err(|_| "invalid base64.bearer.authorization token")?;
    if token.is_empty() {
        return Ok(None);
    }
    if protocols(headers).all(|protocol| protocol.starts_with(PREFIX)) {
        return Err("missing additional subprotocol");
    }
    Ok(Some(token))
}

/// Leaves the other subprotocols.
pub(super) fn remove_token(headers: &mut HeaderMap) {
    if !protocols(headers).any(|protocol| protocol.starts_with(PREFIX)) {
        return;
    }
    let others: Vec<&str> = protocols(headers).filter(|protocol| !protocol.starts_with(PREFIX)).collect();
    match HeaderValue::try_from(others.join(",")) {
        Ok(value) if !others.is_empty() => drop(headers.insert(SEC_WEBSOCKET_PROTOCOL, value)),
        _ => drop(headers.remove(SEC_WEBSOCKET_PROTOCOL)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(protocols: &str) -> HeaderMap {
        [
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-protocol", protocols),
        ]
        .into_iter()
        .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
        .collect::<Vec<(http::HeaderName, HeaderValue)>>()
        .into_iter()
        .collect()
    }

    #[test]
    fn a_token_is_read_from_beside_the_protocols_and_taken_away() {
        let token_as = |text: &str| format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(text));
        let mut good = headers(&format!("v5.channel.k8s.io, {}", token_as("s3cret")));
        assert_eq!(token(&good), Ok(Some("s3cret".to_owned())));
        remove_token(&mut good);
        assert_eq!(good[SEC_WEBSOCKET_PROTOCOL], "v5.channel.k8s.io");
        assert_eq!(token(&good), Ok(None));
        for (protocols, why) in [
            (token_as("a"), "missing additional subprotocol"),
            (
                format!("x,{},{}", token_as("a"), token_as("b")),
                "multiple base64.bearer.authorization tokens specified",
            ),
            (format!("x,{PREFIX}%"), "invalid base64.bearer.authorization token encoding"),
        ] {
            assert_eq!(token(&headers(&protocols)), Err(why));
        }
        let mut plain = headers(&format!("x,{}", token_as("a")));
        plain.remove(UPGRADE);
        assert_eq!(token(&plain), Ok(None), "only a websocket");
    }
}
