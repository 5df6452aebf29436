//! Timestamps and durations.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};

use super::Implementation;
use crate::value::{Evaluated, Failure, Timestamp, Value};

pub(super) fn implementation(function: &str) -> Option<Implementation> {
    Some(match function {
        "getFullYear" => |args| part(args, |time| time.year().into(), None),
        "getMonth" => |args| part(args, |time| i64::from(time.month()) - 1, None),
        "getDayOfYear" => |args| part(args, |time| i64::from(time.day_of_year()) - 1, None),
        "getDayOfMonth" => |args| part(args, |time| i64::from(time.day()) - 1, None),
        "getDate" => |args| part(args, |time| time.day().into(), None),
        "getDayOfWeek" => |args| part(args, |time| time.weekday().to_sunday_zero_offset().into(), None),
        "getHours" => |args| part(args, |time| time.hour().into(), Some(3_600_000_000_000)),
        "getMinutes" => |args| part(args, |time| time.minute().into(), Some(60_000_000_000)),
        "getSeconds" => |args| part(args, |time| time.second().into(), Some(1_000_000_000)),
        "getMilliseconds" => |args| part(args, |time| time.millisecond().into(), Some(1_000_000)),
        _ => return None,
    })
}

/// A part of a timestamp, or a duration in whole units.
fn part<'a>(args: &[Value<'a>], of: fn(DateTime) -> i64, unit_ns: Option<i64>) -> Evaluated<'a> {
    match (args, unit_ns) {
        ([Value::Timestamp(timestamp)], _) => Ok(Value::Int(of(timestamp.utc))),
        ([Value::Timestamp(timestamp), Value::String(zone)], _) => {
            Ok(Value::Int(of(timestamp.local(offset_s(*timestamp, zone)?))))
        }
        ([Value::Duration(nanos)], Some(unit_ns)) => Ok(Value::Int(nanos / unit_ns)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

/// The offset from UTC in a time zone such as `Europe/Paris` at this time, or a fixed offset such as `-08:00`.
fn offset_s(at: Timestamp, zone: &str) -> Result<i32, Failure> {
    let unknown = || Failure::new(format!("unknown time zone {zone}"));
    let Some((hours, minutes)) = zone.split_once(':') else {
        if matches!(zone, "" | "UTC") {
            return Ok(0);
        }
        let zone = TimeZone::get(zone).map_err(|_| unknown())?;
        let last = if at.utc.year() < 5000 { jiff::Timestamp::MIN } else { jiff::Timestamp::MAX };
        return Ok(zone.to_offset(Offset::UTC.to_timestamp(at.utc).unwrap_or(last)).seconds());
    };
    let number = |text: &str| {
        let shown = apimachinery::status::quote(text);
        let why = || Failure::new(format!("strconv.Atoi: parsing {shown}: invalid syntax"));
        text.parse::<i32>().map_err(|_| why())
    };
    let (hours, minutes) = (number(hours)?, number(minutes)?);
    let minutes = if zone.starts_with('-') { minutes.saturating_neg() } else { minutes };
    hours.checked_mul(60).and_then(|hours| hours.checked_add(minutes)?.checked_mul(60)).ok_or_else(unknown)
}

const DURATION_OVERFLOW: Failure = Failure::Error(std::borrow::Cow::Borrowed("integer overflow"));

fn moved<'a>(timestamp: &Timestamp, nanos: Option<i64>) -> Evaluated<'a> {
    let duration = SignedDuration::from_nanos(nanos.ok_or(DURATION_OVERFLOW)?);
    timestamp.plus(duration).map(Value::Timestamp).ok_or(Failure::new("timestamp overflow"))
}

fn span<'a>(nanos: Option<i64>) -> Evaluated<'a> {
    nanos.map(Value::Duration).ok_or(DURATION_OVERFLOW)
}

pub(super) fn add<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Duration(a), Value::Duration(b)] => span(a.checked_add(*b)),
        [Value::Timestamp(timestamp), Value::Duration(nanos)]
        | [Value::Duration(nanos), Value::Timestamp(timestamp)] => moved(timestamp, Some(*nanos)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

pub(super) fn subtract<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [Value::Duration(a), Value::Duration(b)] => span(a.checked_sub(*b)),
        [Value::Timestamp(timestamp), Value::Duration(nanos)] => moved(timestamp, nanos.checked_neg()),
        [Value::Timestamp(a), Value::Timestamp(b)] => {
            let nanos = a.utc.duration_since(b.utc).as_nanos();
            span(i64::try_from(nanos).ok())
        }
        _ => Err(Failure::NO_OVERLOAD),
    }
}
