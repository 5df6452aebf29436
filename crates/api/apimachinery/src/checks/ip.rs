//! IP addresses and ranges in fields.

use std::net::{IpAddr, Ipv4Addr};

use crate::views::Cursor;

const NO_ADDRESS: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
const NO_RANGE: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

/// Parses an address like older versions of Go, which accepted leading zeros.
fn parse(text: &str) -> Option<(IpAddr, bool)> {
    if let Ok(address) = text.parse() {
        return Some((address, false));
    }
    let octets: Vec<&str> = text.split('.').collect();
    let [a, b, c, d] = octets.as_slice() else { return None };
    let octet = |text: &str| {
        let digits = (1..=64).contains(&text.len()) && text.bytes().all(|digit| digit.is_ascii_digit());
        // Parses a number with leading zeros.
        if digits { text.parse::<u8>().ok() } else { None }
    };
    Some((IpAddr::V4(Ipv4Addr::new(octet(a)?, octet(b)?, octet(c)?, octet(d)?)), true))
}

fn is_mapped(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.to_ipv4_mapped().is_some())
}

/// The address in the text, even if the API would refuse its notation.
pub(crate) fn of(text: &str) -> Option<IpAddr> {
    parse(text).map(|(address, _)| address)
}

/// Whether fields that are older than the strict rules must keep to them.
fn is_strict(at: &Cursor<'_>) -> bool {
    at.gates().is_on("StrictIPCIDRValidation")
}

/// Requires a valid address.
pub(crate) fn address(at: &Cursor<'_>) -> Option<IpAddr> {
    checked_address(at, is_strict(at))
}

fn checked_address(at: &Cursor<'_>, is_strict: bool) -> Option<IpAddr> {
    let Some((address, zeros)) = parse(at.text()) else {
        at.invalid_as(at.text(), NO_ADDRESS);
        return None;
    };
    if !is_strict {
        return Some(address.to_canonical());
    } else if zeros {
        at.invalid("must not have leading 0s");
    } else if is_mapped(address) {
        at.invalid("must not be an IPv4-mapped IPv6 address");
    } else {
        return Some(address);
    }
    None
}

/// Requires a valid address in its shortest notation.
pub(crate) fn canonical_address(at: &Cursor<'_>) -> Option<IpAddr> {
    let address = checked_address(at, true)?;
    let canonical = address.to_string();
    if canonical != at.text() {
        at.invalid(format!("must be in canonical form ({canonical:?})"));
    }
    Some(address)
}

/// Refuses addresses that packets cannot be sent to.
pub(crate) fn reachable(at: &Cursor<'_>, address: IpAddr) {
    let (link_local, link_local_multicast) = match address {
        IpAddr::V4(address) => (address.is_link_local(), address.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(address) => {
            (address.segments()[0] & 0xffc0 == 0xfe80, address.segments()[0] & 0xff0f == 0xff02)
        }
    };
    let why = if address.is_unspecified() {
        format!("may not be unspecified ({})", at.text())
    } else if address.is_loopback() {
        "may not be in the loopback range (127.0.0.0/8, ::1/128)".to_owned()
    } else if link_local {
        "may not be in the link-local range (169.254.0.0/16, fe80::/10)".to_owned()
    } else if link_local_multicast {
        "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)".to_owned()
    } else {
        return;
    };
    at.invalid(why);
}

/// A range of addresses: its first address and the length of its prefix.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) first: IpAddr,
    pub(crate) bits: u32,
}

impl Range {
    fn parse(text: &str) -> Option<(Range, IpAddr, bool)> {
        let (address, bits_text) = text.split_once('/')?;
        let (address, zeros) = parse(address)?;
        let bits: u32 =
            bits_text.parse().ok().filter(|_| bits_text.bytes().all(|digit| digit.is_ascii_digit()))?;
        let zeros = zeros || (bits_text.len() > 1 && bits_text.starts_with('0'));
        let first = masked(address, bits)?;
        Some((Range { first, bits }, address, zeros))
    }

    /// An IPv4-mapped range as one of IPv4.
    fn unmapped(self) -> Range {
        match is_mapped(self.first) {
            true => Range { first: self.first.to_canonical(), bits: self.bits.saturating_sub(96) },
            false => self,
        }
    }

    pub(crate) fn contains(self, address: IpAddr) -> bool {
        self.first.is_ipv4() == address.is_ipv4() && masked(address, self.bits) == Some(self.first)
    }
}

fn masked(address: IpAddr, bits: u32) -> Option<IpAddr> {
    Some(match address {
        IpAddr::V4(address) if bits <= 32 => {
            let mask = u32::MAX.checked_shl(32 - bits).unwrap_or(0);
            IpAddr::V4((u32::from(address) & mask).into())
        }
        IpAddr::V6(address) if bits <= 128 => {
            let mask = u128::MAX.checked_shl(128 - bits).unwrap_or(0);
            IpAddr::V6((u128::from(address) & mask).into())
        }
        _ => return None,
    })
}

/// Requires a valid range. `text` may be a part of the value.
pub(crate) fn range_in(at: &Cursor<'_>, text: &str) -> Option<Range> {
    checked_range(at, text, is_strict(at))
}

/// For a field that has the strict rules whatever the gate says.
pub(crate) fn strict_range(at: &Cursor<'_>) -> Option<Range> {
    checked_range(at, at.text(), true)
}

fn checked_range(at: &Cursor<'_>, text: &str, is_strict: bool) -> Option<Range> {
    let Some((range, address, zeros)) = Range::parse(text) else {
        at.invalid_as(text, NO_RANGE);
        return None;
    };
    let why = if !is_strict {
        return Some(range.unmapped());
    } else if zeros {
        "must not have leading 0s in IP or prefix length"
    } else if is_mapped(address) {
        "must not have an IPv4-mapped IPv6 address"
    } else if address != range.first {
        "must not have bits set beyond the prefix length"
    } else {
        return Some(range);
    };
    at.invalid_as(text, why);
    None
}

pub(crate) fn range(at: &Cursor<'_>) -> Option<Range> {
    range_in(at, at.text())
}

/// The range in the text, even if the API would refuse its notation.
pub(crate) fn range_of(text: &str) -> Option<Range> {
    Range::parse(text).map(|(range, ..)| range.unmapped())
}

/// Requires an address with the length of its network's prefix, in the shortest notation.
pub(crate) fn interface_address(at: &Cursor<'_>) {
    let Some((range, address, _)) = Range::parse(at.text()) else {
        return at.invalid("must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)");
    };
    let bits = if is_mapped(address) && range.bits > 32 { range.bits.saturating_sub(96) } else { range.bits };
    let canonical = format!("{}/{bits}", address.to_canonical());
    if canonical != at.text() {
        at.invalid(format!("must be in canonical form ({canonical:?})"));
    }
}

/// At most one range or address for each family.
pub(crate) fn one_of_each_family(given: &[IpAddr]) -> bool {
    let of_v4 = given.iter().filter(|address| address.is_ipv4()).count();
    of_v4 <= 1 && given.len() - of_v4 <= 1
}

/// Warns of an address that is not in its shortest notation.
pub(crate) fn warn_of_address(at: &Cursor<'_>) {
    let given = at.text();
    let Some((address, zeros)) = parse(given) else { return };
    if zeros || is_mapped(address) {
        let address = address.to_canonical();
        at.warn(format!("non-standard IP address {given:?} is invalid: use \"{address}\""));
    } else if address.to_string() != given {
        at.warn(format!("IPv6 address {given:?} should be in RFC 5952 canonical format (\"{address}\")"));
    }
}

/// The same for a range.
pub(crate) fn warn_of_range(at: &Cursor<'_>) {
    let given = at.text();
    let Some((range, address, zeros)) = Range::parse(given) else { return };
    let Range { first, bits } = range.unmapped();
    let canonical = format!("{first}/{bits}");
    if address != range.first {
        let single = format!("{}/{}", address.to_canonical(), if first.is_ipv4() { 32 } else { 128 });
        at.warn(format!(
            "CIDR value {given:?} is ambiguous in this context (should be {canonical:?} or {single:?}?)"
        ));
    }
    if zeros || is_mapped(address) {
        at.warn(format!("non-standard CIDR value {given:?} is invalid: use {canonical:?}"));
    } else if address == range.first && canonical != given {
        at.warn(format!("IPv6 CIDR value {given:?} should be in RFC 5952 canonical format ({canonical:?})"));
    }
}
