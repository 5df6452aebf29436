//! Parses URLs like Go's `net/url`, with the same errors.
//!
//! Not here: requests.

#[doc(hidden)]
pub use percent_encoding::{AsciiSet, utf8_percent_encode as escape};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

/// What is escaped in the name or value of a query parameter.
#[doc(hidden)]
pub static QUERY: AsciiSet = all_but(b"-._~");
static PATH: AsciiSet = all_but(b"-._~$&+,/:;=@");

/// All characters but letters, digits and `kept`.
#[doc(hidden)]
pub const fn all_but(kept: &[u8]) -> AsciiSet {
    match kept {
        [] => NON_ALPHANUMERIC.add(b'%'),
        [first, rest @ ..] => all_but(rest).remove(*first),
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Url {
    /// In lower case
    pub scheme: String,
    /// Everything after the scheme when no `/` follows it: `mailto:a@b`
    pub opaque: String,
    pub has_user: bool,
    /// With the port, if there is one
    pub host: String,
    /// Not decoded
    raw_path: String,
    /// Not decoded, without `?`
    pub query: String,
    pub fragment: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("parse {}: {why}", crate::status::quote(.text))]
pub struct UrlError {
    text: String,
    why: String,
}

/// The part of a URL, which determines the allowed characters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Host,
    Path,
    Query,
    Other,
}

impl Url {
    /// Parses any URL or relative reference, with its fragment.
    pub fn parse(text: &str) -> Result<Url, UrlError> {
        let (before, fragment) = text.split_once('#').unwrap_or((text, ""));
        let mut url = read(before, false).map_err(|why| UrlError { text: before.to_owned(), why })?;
        unescape(fragment, Part::Other).map_err(|why| UrlError { text: text.to_owned(), why })?;
        url.fragment = fragment.to_owned();
        Ok(url)
    }

    /// Parses an absolute URL or path, as in the first line of an HTTP request.
    pub fn parse_request(text: &str) -> Result<Url, UrlError> {
        read(text, true).map_err(|why| UrlError { text: text.to_owned(), why })
    }

    /// The host without port and brackets.
    pub fn hostname(&self) -> &str {
        let host = self.split_port().0;
        host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
    }

    /// Empty when there is none.
    pub fn port(&self) -> &str {
        self.split_port().1
    }

    fn split_port(&self) -> (&str, &str) {
        match self.host.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => (host, port),
            _ => (&self.host, ""),
        }
    }

    /// The path with all necessary escapes.
    pub fn escaped_path(&self) -> String {
        let fine = |byte: u8| {
            matches!(byte, b'!' | b'\'' | b'(' | b')' | b'*' | b'[' | b']' | b'%')
                || !is_escaped(byte, Part::Path)
        };
        if self.raw_path.bytes().all(fine) {
            return self.raw_path.clone();
        }
        let path = unescape(&self.raw_path, Part::Path).unwrap_or_default();
        percent_encode(&path, &PATH).to_string()
    }

    /// Keys and values of the query, in order. Invalid pairs are omitted.
    pub fn query_pairs(&self) -> Vec<(String, String)> {
        let text =
            |part: &str| unescape(part, Part::Query).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let pairs = self.query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';'));
        pairs
            .filter_map(|pair| {
                let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                Some((text(key)?, text(value)?))
            })
            .collect()
    }
}

fn read(text: &str, request: bool) -> Result<Url, String> {
    if text.bytes().any(|byte| byte < b' ' || byte == 0x7f) {
        return Err("net/url: invalid control character in URL".to_owned());
    }
    if text.is_empty() && request {
        return Err("empty url".to_owned());
    }
    if text == "*" {
        return Ok(Url { raw_path: "*".to_owned(), ..Url::default() });
    }
    let (scheme, rest) = split_scheme(text)?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut url = Url { scheme: scheme.to_lowercase(), query: query.to_owned(), ..Url::default() };
    if !rest.starts_with('/') {
        if !scheme.is_empty() {
            url.opaque = rest.to_owned();
            return Ok(url);
        }
        if request {
            return Err("invalid URI for request".to_owned());
        }
        if rest.split('/').next().is_some_and(|segment| segment.contains(':')) {
            return Err("first path segment in URL cannot contain colon".to_owned());
        }
    }
    let mut path = rest;
    let has_authority = !scheme.is_empty() || !request && !rest.starts_with("///");
    if has_authority && let Some(rest) = rest.strip_prefix("//") {
        let (authority, after) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        path = after;
        let (user, host) = match authority.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, authority),
        };
        url.host = read_host(&url.scheme, host)?;
        url.has_user = user.is_some();
        if let Some(user) = user {
            let fine = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&byte);
            if !user.bytes().all(fine) {
                return Err("net/url: invalid userinfo".to_owned());
            }
            unescape(user, Part::Other)?;
        }
    }
    unescape(path, Part::Path)?;
    url.raw_path = path.to_owned();
    Ok(url)
}

fn split_scheme(text: &str) -> Result<(&str, &str), String> {
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if at > 0 => {}
            b':' if at == 0 => return Err("missing protocol scheme".to_owned()),
            b':' => return Ok((&text[..at], &text[at + 1..])),
            _ => break,
        }
    }
    Ok(("", text))
}

fn read_host(scheme: &str, host: &str) -> Result<String, String> {
    const NO_LITERAL: &str = "invalid IP-literal";
    let (literal, port) = match host.rfind('[') {
        Some(0) => {
            let (literal, port) = host[1..].rsplit_once(']').ok_or("missing ']' in host")?;
            (Some(literal), port)
        }
        Some(_) => return Err(NO_LITERAL.to_owned()),
        // Other schemes may have lists of hosts.
        None if matches!(scheme, "http" | "https") => (None, host.find(':').map_or("", |at| &host[at..])),
        None => (None, host.rfind(':').map_or("", |at| &host[at..])),
    };
    let digits = port.strip_prefix(':');
    if !port.is_empty() && !digits.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit())) {
        return Err(format!("invalid port {} after host", crate::status::quote(port)));
    }
    let host = unescape(host, Part::Host)?;
    if let Some(literal) = literal {
        let literal = literal.replacen("%25", "%", 1);
        if crate::address::parse(&literal).map_err(|error| format!("invalid host: {error}"))?.0.is_ipv4() {
            return Err(NO_LITERAL.to_owned());
        }
    }
    Ok(String::from_utf8_lossy(&host).into_owned())
}

/// Whether a byte must be escaped in this part.
fn is_escaped(byte: u8, part: Part) -> bool {
    match byte {
        _ if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) => false,
        _ if part == Part::Host => !b"!$&'()*+,;=:[]<>\"".contains(&byte),
        _ => !b"$&+,/:;=@".contains(&byte),
    }
}

fn unescape(text: &str, part: Part) -> Result<Vec<u8>, String> {
    let bytes = text.as_bytes();
    let digit = |at: usize| bytes.get(at).and_then(|byte| char::from(*byte).to_digit(16));
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        match byte {
            b'%' => {
                let written = || String::from_utf8_lossy(&bytes[at..bytes.len().min(at + 3)]).into_owned();
                let refused = || format!("invalid URL escape {}", crate::status::quote(&written()));
                let (Some(high), Some(low)) = (digit(at + 1), digit(at + 2)) else { return Err(refused()) };
                // In a host only bytes beyond ASCII are escaped, and the `%` before a zone.
                if part == Part::Host && high < 8 && &bytes[at..at + 3] != b"%25" {
                    return Err(refused());
                }
                out.push(u8::try_from(high * 16 + low).unwrap_or_default());
                at += 3;
                continue;
            }
            b'+' if part == Part::Query => out.push(b' '),
            byte if part == Part::Host && byte.is_ascii() && is_escaped(*byte, part) => {
                let shown = crate::status::quote(&char::from(*byte).to_string());
                return Err(format!("invalid character {shown} in host name"));
            }
            byte => out.push(*byte),
        }
        at += 1;
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_taken_apart_as_go_does() {
        let url = Url::parse("HTTPS://user:pw@example.com:80/a%20b/c?x=1&x=2&y=a+b%21#top").unwrap();
        assert_eq!((url.scheme.as_str(), url.host.as_str()), ("https", "example.com:80"));
        assert_eq!((url.hostname(), url.port(), url.has_user), ("example.com", "80", true));
        assert_eq!(url.escaped_path(), "/a%20b/c");
        let pairs = [("x", "1"), ("x", "2"), ("y", "a b!")].map(|(key, value)| (key.into(), value.into()));
        assert_eq!(url.query_pairs(), pairs);
        assert_eq!(Url::parse("https://[::1]:80/").unwrap().hostname(), "::1");
        assert_eq!(Url::parse("/a b").unwrap().escaped_path(), "/a%20b");
    }

    #[test]
    fn refusals_name_the_cause() {
        let table = [
            ("", "parse \"\": empty url"),
            ("a/b", "parse \"a/b\": invalid URI for request"),
            (":a", "parse \":a\": missing protocol scheme"),
            ("http://a:b/", "parse \"http://a:b/\": invalid port \":b\" after host"),
            ("/%zz", "parse \"/%zz\": invalid URL escape \"%zz\""),
            ("http://a b/", "parse \"http://a b/\": invalid character \" \" in host name"),
        ];
        for (text, why) in table {
            assert_eq!(Url::parse_request(text).unwrap_err().to_string(), why);
        }
        assert!(Url::parse_request("mailto:a@b").is_ok());
        assert!(Url::parse_request("/a").is_ok());
    }
}
