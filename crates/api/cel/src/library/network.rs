//! URLs, addresses, quantities and versions.

use std::cmp::Ordering;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use apimachinery::address;
use apimachinery::quantity::{Format, Quantity};
use apimachinery::status::quote;
use apimachinery::url::Url;

use super::Implementation;
use crate::value::{BuiltMap, Evaluated, Failure, Map, Value};

pub(super) fn implementation(function: &str) -> Option<Implementation> {
    Some(match function {
        "url" => |args| from_text(args, |text| parse_url(text).map(|url| Value::Url(Arc::new(url)))),
        "isURL" => |args| is(args, |text| Url::parse_request(text).is_ok()),
        "getScheme" => |args| of_url(args, |url| url.scheme.clone()),
        "getHost" => |args| of_url(args, |url| url.host.clone()),
        "getHostname" => |args| of_url(args, |url| url.hostname().to_owned()),
        "getPort" => |args| of_url(args, |url| url.port().to_owned()),
        "getEscapedPath" => |args| of_url(args, Url::escaped_path),
        "getQuery" => query,
        "ip" => |args| match args {
            [Value::Cidr(address, _)] => Ok(Value::Ip(*address)),
            args => from_text(args, |text| parse_ip(text).map(Value::Ip)),
        },
        "isIP" => |args| is(args, |text| parse_ip(text).is_ok()),
        "ip.isCanonical" => |args| {
            from_text(args, |text| parse_ip(text).map(|address| Value::Bool(address.to_string() == text)))
        },
        "family" => |args| match args {
            [Value::Ip(address)] => Ok(Value::Int(if address.is_ipv4() { 4 } else { 6 })),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "isUnspecified" => |args| of_ip(args, IpAddr::is_unspecified),
        "isLoopback" => |args| of_ip(args, IpAddr::is_loopback),
        "isLinkLocalMulticast" => |args| {
            of_ip(args, |address| match address {
                IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
                IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
            })
        },
        "isLinkLocalUnicast" => |args| of_ip(args, is_link_local),
        "isGlobalUnicast" => |args| {
            of_ip(args, |address| {
                *address != IpAddr::V4(Ipv4Addr::BROADCAST)
                    && !address.is_unspecified()
                    && !address.is_loopback()
                    && !address.is_multicast()
                    && !is_link_local(address)
            })
        },
        "cidr" => {
            |args| from_text(args, |text| parse_cidr(text).map(|(address, bits)| Value::Cidr(address, bits)))
        }
        "isCIDR" => |args| is(args, |text| parse_cidr(text).is_ok()),
        "containsIP" => |args| match args {
            [Value::Cidr(net, bits), Value::Ip(address)] => Ok(Value::Bool(covers(*net, *bits, *address))),
            [Value::Cidr(net, bits), Value::String(text)] => {
                Ok(Value::Bool(covers(*net, *bits, parse_ip(text).map_err(|_| Failure::NO_OVERLOAD)?)))
            }
            _ => Err(Failure::NO_OVERLOAD),
        },
        "containsCIDR" => |args| {
            let (net, bits, (inner, inner_bits)) = match args {
                [Value::Cidr(net, bits), Value::Cidr(inner, inner_bits)] => {
                    (net, bits, (*inner, *inner_bits))
                }
                [Value::Cidr(net, bits), Value::String(text)] => (net, bits, parse_cidr(text)?),
                _ => return Err(Failure::NO_OVERLOAD),
            };
            Ok(Value::Bool(*bits <= inner_bits && covers(*net, *bits, inner)))
        },
        "prefixLength" => |args| match args {
            [Value::Cidr(_, bits)] => Ok(Value::Int(i64::from(*bits))),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "masked" => |args| match args {
            [Value::Cidr(net, bits)] => Ok(Value::Cidr(mask(*net, *bits), *bits)),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "quantity" => |args| from_text(args, |text| parse_quantity(text).map(Value::Quantity)),
        "isQuantity" => |args| is(args, |text| Quantity::parse(text).is_ok()),
        "sign" => |args| match args {
            [Value::Quantity(quantity)] => Ok(sign(quantity.cmp(&Quantity::ZERO))),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "isGreaterThan" => |args| Ok(Value::Bool(order(args)? == Ordering::Greater)),
        "isLessThan" => |args| Ok(Value::Bool(order(args)? == Ordering::Less)),
        "compareTo" => |args| order(args).map(sign),
        "asApproximateFloat" => |args| match args {
            [Value::Quantity(quantity)] => Ok(Value::Double(quantity.as_approximate_float())),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "asInteger" => {
            |args| whole(args)?.map(Value::Int).ok_or(Failure::new("cannot convert value to integer"))
        }
        "isInteger" => |args| Ok(Value::Bool(whole(args)?.is_some())),
        "add" => |args| combined(args, |a, b| a + b),
        "sub" => |args| combined(args, |a, b| a - b),
        "semver" => |args| parse_semver(args).map(|version| Value::Semver(Arc::new(version))),
        "isSemver" => |args| match parse_semver(args) {
            Err(failure) if failure == Failure::NO_OVERLOAD => Err(failure),
            parsed => Ok(Value::Bool(parsed.is_ok())),
        },
        "major" => |args| of_version(args, |version| version.major),
        "minor" => |args| of_version(args, |version| version.minor),
        "patch" => |args| of_version(args, |version| version.patch),
        _ => return None,
    })
}

fn from_text<'a>(args: &[Value<'a>], read: fn(&str) -> Evaluated<'a>) -> Evaluated<'a> {
    match args {
        [Value::String(text)] => read(text),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn is<'a>(args: &[Value<'a>], predicate: fn(&str) -> bool) -> Evaluated<'a> {
    match args {
        [Value::String(text)] => Ok(Value::Bool(predicate(text))),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn parse_url(text: &str) -> Result<Url, Failure> {
    let parsed = Url::parse_request(text).and_then(|_| Url::parse(text));
    parsed.map_err(|error| Failure::new(format!("URL parse error during conversion from string: {error}")))
}

fn of_url<'a>(args: &[Value<'a>], part: fn(&Url) -> String) -> Evaluated<'a> {
    match args {
        [Value::Url(url)] => Ok(Value::text(part(url))),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn query<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let [Value::Url(url)] = args else { return Err(Failure::NO_OVERLOAD) };
    let mut lists: Vec<(String, Vec<Value<'a>>)> = Vec::new();
    let mut at = std::collections::HashMap::new();
    for (key, value) in url.query_pairs() {
        let index = *at.entry(key.clone()).or_insert_with(|| {
            lists.push((key, Vec::new()));
            lists.len() - 1
        });
        lists[index].1.push(Value::text(value));
    }
    let mut map = BuiltMap::default();
    for (key, values) in lists {
        map.set(Value::text(key), Value::list(values))?;
    }
    Ok(Value::Map(Map::Built(Arc::new(map))))
}

fn parse_ip(text: &str) -> Result<IpAddr, Failure> {
    let quoted = || quote(text);
    let why = match address::parse(text) {
        Err(error) => format!("IP Address {} parse error during conversion from string: {error}", quoted()),
        Ok((address, "")) if !is_mapped(address) => return Ok(address),
        Ok((_, "")) => format!("IPv4-mapped IPv6 address {} is not allowed", quoted()),
        Ok(_) => format!("IP address {} with zone value is not allowed", quoted()),
    };
    Err(Failure::new(why))
}

fn is_mapped(address: IpAddr) -> bool {
    address.to_canonical() != address
}

fn of_ip<'a>(args: &[Value<'a>], predicate: fn(&IpAddr) -> bool) -> Evaluated<'a> {
    match args {
        [Value::Ip(address)] => Ok(Value::Bool(predicate(address))),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn is_link_local(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.segments()[0] & 0xffc0 == 0xfe80,
    }
}

fn parse_cidr(text: &str) -> Result<(IpAddr, u8), Failure> {
    const WHY: &str = "network address parse error during conversion from string";
    let why = match address::parse_prefix(text) {
        Ok((address, _)) if is_mapped(address) => {
            format!("IPv4-mapped IPv6 address {} is not allowed", quote(text))
        }
        Ok(prefix) => return Ok(prefix),
        Err(error) => format!("{WHY}: {error}"),
    };
    Err(Failure::new(format!("{WHY}: {why}")))
}

/// Clears all bits after the prefix.
fn mask(address: IpAddr, bits: u8) -> IpAddr {
    match address {
        IpAddr::V4(four) => {
            (u32::from(four) & u32::MAX.checked_shl(32 - u32::from(bits)).unwrap_or(0)).to_be_bytes().into()
        }
        IpAddr::V6(six) => {
            (u128::from(six) & u128::MAX.checked_shl(128 - u32::from(bits)).unwrap_or(0)).to_be_bytes().into()
        }
    }
}

fn covers(net: IpAddr, bits: u8, address: IpAddr) -> bool {
    net.is_ipv4() == address.is_ipv4() && mask(net, bits) == mask(address, bits)
}

fn parse_quantity(text: &str) -> Result<Quantity, Failure> {
    Quantity::parse(text).map_err(|error| Failure::new(error.to_string()))
}

fn sign<'a>(order: Ordering) -> Value<'a> {
    Value::Int(order as i64)
}

fn order(args: &[Value<'_>]) -> Result<Ordering, Failure> {
    match args {
        [Value::Quantity(a), Value::Quantity(b)] => Ok(a.cmp(b)),
        [Value::Semver(a), Value::Semver(b)] => Ok(a.cmp_precedence(b)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

/// The value of a quantity, if it is an integer.
fn whole(args: &[Value<'_>]) -> Result<Option<i64>, Failure> {
    let [Value::Quantity(quantity)] = args else { return Err(Failure::NO_OVERLOAD) };
    Ok(quantity.as_integer())
}

fn combined<'a>(args: &[Value<'a>], combine: fn(Quantity, Quantity) -> Quantity) -> Evaluated<'a> {
    match args {
        [Value::Quantity(a), Value::Quantity(b)] => Ok(Value::Quantity(combine(*a, *b))),
        [Value::Quantity(a), Value::Int(b)] => {
            Ok(Value::Quantity(combine(*a, Quantity::from_units(*b, Format::DecimalExponent))))
        }
        _ => Err(Failure::NO_OVERLOAD),
    }
}

/// With a second argument `true`, the version may begin with `v`, have fewer than three parts, and have leading zeros.
fn parse_semver(args: &[Value<'_>]) -> Result<semver::Version, Failure> {
    let (text, lenient) = match args {
        [Value::String(text)] => (text, false),
        [Value::String(text), Value::Bool(lenient)] => (text, *lenient),
        _ => return Err(Failure::NO_OVERLOAD),
    };
    let text = if lenient { normalized(text)? } else { (**text).to_owned() };
    check_version(&text).map_err(Failure::new)?;
    semver::Version::parse(&text).map_err(|error| Failure::new(error.to_string()))
}

/// The first fault, in the words of upstream's library.
fn check_version(text: &str) -> Result<(), String> {
    let is_number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let is_word = |part: &str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let foreign =
        |what: &str, part: &str| Err(format!("Invalid character(s) found in {what} {}", quote(part)));
    let number = |what: &str, part: &str| match part.parse::<u64>() {
        _ if part.len() > 1 && part.starts_with('0') => {
            Err(format!("{what} must not contain leading zeroes {}", quote(part)))
        }
        Ok(_) => Ok(()),
        Err(_) if part.is_empty() => Err("strconv.ParseUint: parsing \"\": invalid syntax".to_owned()),
        Err(_) => Err(format!("strconv.ParseUint: parsing {}: value out of range", quote(part))),
    };
    let [major, minor, rest] = text.splitn(3, '.').collect::<Vec<_>>()[..] else {
        return Err(if text.is_empty() {
            "Version string empty"
        } else {
            "No Major.Minor.Patch elements found"
        }
        .into());
    };
    let (rest, build) = rest.split_once('+').unwrap_or((rest, "0"));
    let (patch, prerelease) = rest.split_once('-').unwrap_or((rest, "0"));
    for (what, part) in [("Major number", major), ("Minor number", minor), ("Patch number", patch)] {
        if is_number(part) { number(what, part) } else { foreign(&what.to_lowercase(), part) }?;
    }
    prerelease.split('.').try_for_each(|part| match part {
        "" => Err("Prerelease is empty".to_owned()),
        _ if is_number(part) => number("Numeric PreRelease version", part),
        _ if is_word(part) => Ok(()),
        _ => foreign("prerelease", part),
    })?;
    build.split('.').try_for_each(|part| match part {
        "" => Err("Build meta data is empty".to_owned()),
        _ if is_word(part) => Ok(()),
        _ => foreign("build meta data", part),
    })
}

fn normalized(text: &str) -> Result<String, Failure> {
    let text = text.strip_prefix('v').unwrap_or(text);
    let mut parts: Vec<String> = text
        .splitn(3, '.')
        .map(|part| {
            let bare = part.trim_start_matches('0');
            if part.len() <= 1 || bare.starts_with(|c: char| c.is_ascii_digit()) {
                return if part.len() <= 1 { part.to_owned() } else { bare.to_owned() };
            }
            format!("0{bare}")
        })
        .collect();
    if parts.len() < 3 {
        if parts.last().is_some_and(|last| last.contains(['+', '-'])) {
            return Err(Failure::new("short version cannot contain PreRelease/Build meta data"));
        }
        parts.resize(3, "0".to_owned());
    }
    Ok(parts.join("."))
}

fn of_version<'a>(args: &[Value<'a>], part: fn(&semver::Version) -> u64) -> Evaluated<'a> {
    match args {
        [Value::Semver(version)] => Ok(Value::Int(i64::try_from(part(version)).unwrap_or(i64::MAX))),
        _ => Err(Failure::NO_OVERLOAD),
    }
}
