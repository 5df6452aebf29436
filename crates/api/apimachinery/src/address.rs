//! Parses IP addresses and prefixes like Go's `net/netip`, with the same errors.

use std::net::IpAddr;

use crate::status::quote;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{function}({}): {why}", quote(.text))]
pub struct AddressError {
    function: &'static str,
    text: String,
    why: String,
}

/// The address, and its zone, which is empty if there is none.
pub fn parse(text: &str) -> Result<(IpAddr, &str), AddressError> {
    let refuse = |why: String| AddressError { function: "ParseAddr", text: text.to_owned(), why };
    match text.chars().find(|each| matches!(each, '.' | ':' | '%')) {
        Some('.') => text.parse().map(|address| (address, "")).map_err(|_| refuse(ipv4_fault(text))),
        Some(':') => match text.split_once('%').unwrap_or((text, "")) {
            (address, "") if address != text => Err(refuse("zone must be a non-empty string".to_owned())),
            (address, zone) => Ok((address.parse().map_err(|_| refuse(ipv6_fault(address)))?, zone)),
        },
        Some(_) => Err(refuse("missing IPv6 address".to_owned())),
        None => Err(refuse("unable to parse IP".to_owned())),
    }
}

/// The address, which may have bits after the prefix, and the length of the prefix.
pub fn parse_prefix(text: &str) -> Result<(IpAddr, u8), AddressError> {
    let refuse = |why: &str| AddressError {
        function: "netip.ParsePrefix",
        text: text.to_owned(),
        why: why.to_owned(),
    };
    let (address, bits) = text.rsplit_once('/').ok_or_else(|| refuse("no '/'"))?;
    let (address, zone) = parse(address).map_err(|error| refuse(&error.to_string()))?;
    if !zone.is_empty() {
        return Err(refuse("IPv6 zones cannot be present in a prefix"));
    }
    let length = bits.parse::<i64>().ok().filter(|_| bits == "0" || !bits.starts_with(['0', '+', '-']));
    let length = length.ok_or_else(|| refuse(&format!("bad bits after slash: {}", quote(bits))))?;
    let length =
        u8::try_from(length).ok().filter(|length| *length <= if address.is_ipv4() { 32 } else { 128 });
    Ok((address, length.ok_or_else(|| refuse("prefix length out of range"))?))
}

fn at(why: &str, rest: &str) -> String {
    if rest.is_empty() { why.to_owned() } else { format!("{why} (at {})", quote(rest)) }
}

/// The first fault of a text that is no address.
fn ipv4_fault(text: &str) -> String {
    let mut rest = text;
    for _ in 0..4 {
        let after = rest.trim_start_matches(|each: char| each.is_ascii_digit());
        let number = &rest[..rest.len() - after.len()];
        if number.len() > 1 && number.starts_with('0') {
            return "IPv4 field has octet with leading zero".to_owned();
        } else if !number.is_empty() && number.parse::<u8>().is_err() {
            return "IPv4 field has value >255".to_owned();
        }
        rest = match after.strip_prefix('.') {
            None if after.is_empty() => return "IPv4 address too short".to_owned(),
            None => return at("unexpected character", after),
            Some(next) if number.is_empty() || next.is_empty() => {
                return at("IPv4 field must have at least one digit", after);
            }
            Some(next) => next,
        };
    }
    "IPv4 address too long".to_owned()
}

/// The first fault of a text that is no address.
fn ipv6_fault(text: &str) -> String {
    let mut has_gap = text.starts_with("::");
    let mut rest = text.strip_prefix("::").unwrap_or(text);
    let mut groups = 0;
    while groups < 8 && !rest.is_empty() {
        let after = rest.trim_start_matches(|each: char| each.is_ascii_hexdigit());
        match (rest.len() - after.len(), after.as_bytes()) {
            (0, _) => return at("each colon-separated field must have at least one digit", rest),
            (5.., _) => return at("each group must have 4 or less digits", rest),
            (_, [b'.', ..]) if !has_gap && groups != 6 => {
                return at("embedded IPv4 address must replace the final 2 fields of the address", rest);
            }
            (_, [b'.', ..]) if groups > 6 => {
                return at("too many hex fields to fit an embedded IPv4 at the end of the address", rest);
            }
            (_, [b'.', ..]) if rest.parse::<IpAddr>().is_err() => return ipv4_fault(rest),
            (_, [] | [b'.', ..]) => rest = "",
            (_, [b':']) => return at("colon must be followed by more characters", after),
            (_, [b':', b':', ..]) if has_gap => return at("multiple :: in address", &after[1..]),
            (_, [b':', b':', ..]) => (has_gap, rest) = (true, &after[2..]),
            (_, [b':', ..]) => rest = &after[1..],
            _ => return at("unexpected character, want colon", after),
        }
        groups += 1;
    }
    match (rest, has_gap) {
        ("", true) => "the :: must expand to at least one field of zeros".to_owned(),
        ("", false) => "address string too short".to_owned(),
        _ => at("trailing garbage after address", rest),
    }
}
