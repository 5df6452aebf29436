//! `"%s is %.2f".format([name, number])`
//!
//! Numbers are written like upstream's localization library does: with groups of three digits, and powers of ten.

use apimachinery::status::quote;

use super::SIZE_BYTES_MAX;
use crate::value::{Evaluated, Failure, Value, text};

/// Highest allowed precision.
const PRECISION_MAX: usize = 1000;
const DIGITS: usize = 6;

pub(super) fn format<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let [Value::String(template), Value::List(values)] = args else { return Err(Failure::NO_OVERLOAD) };
    let mut failed = None;
    let mut clause = |index: usize, letter: char, precision: Option<usize>| {
        let value = match values.get(index) {
            Some(Ok(value)) => value,
            Some(Err(failure)) => {
                failed = Some(failure);
                return Err(String::new());
            }
            None => return Err(String::new()),
        };
        one(letter, precision, &value)
    };
    let written = with(template, values.len(), &mut clause);
    match (failed, written) {
        (Some(failure), _) => Err(failure),
        (None, Err(why)) => Err(Failure::new(why)),
        (None, Ok(written)) if written.len() > SIZE_BYTES_MAX => Err(Failure::CostLimit),
        (None, Ok(written)) => Ok(Value::text(written)),
    }
}

/// Replaces the clauses of a template. `clause` gets the index of a value, the letter of its clause and the precision.
pub(crate) fn with(
    template: &str,
    count: usize,
    clause: &mut dyn FnMut(usize, char, Option<usize>) -> Result<String, String>,
) -> Result<String, String> {
    let mut out = String::new();
    let mut next = 0;
    let mut rest = template;
    while let Some(at) = rest.find('%') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }
        if next >= count {
            return Err(format!("index {next} out of range"));
        }
        let precision = precision(&mut rest).map_err(|why| {
            format!("could not parse formatting clause: error while parsing precision: {why}")
        })?;
        let letter = rest.chars().next().ok_or("unexpected end of string")?;
        rest = &rest[letter.len_utf8()..];
        if !"sdfebxXo".contains(letter) {
            let why = "could not parse formatting clause: unrecognized formatting clause";
            return Err(format!("{why} \"{letter}\""));
        }
        out.push_str(
            &clause(next, letter, precision).map_err(|why| format!("error during formatting: {why}"))?,
        );
        next += 1;
        if out.len() > SIZE_BYTES_MAX {
            return Ok(out);
        }
    }
    out.push_str(rest);
    Ok(out)
}

/// Parses the `.2` between the percent sign and the letter.
fn precision(rest: &mut &str) -> Result<Option<usize>, String> {
    let Some(digits) = rest.strip_prefix('.') else { return Ok(None) };
    let length = digits.bytes().take_while(u8::is_ascii_digit).count();
    if length == digits.len() {
        return Err("could not find end of precision specifier".to_owned());
    }
    let number = &digits[..length];
    let precision = number.parse::<usize>().map_err(|_| {
        let number = quote(number);
        format!("error while converting precision to integer: strconv.Atoi: parsing {number}: invalid syntax")
    })?;
    if precision > PRECISION_MAX {
        return Err(format!("precision {precision} exceeds maximum allowed precision {PRECISION_MAX}"));
    }
    *rest = &digits[length..];
    Ok(Some(precision))
}

/// The error if a clause cannot format a value of this type. `now` is false if only the type is known, because some
/// strings are valid numbers.
pub(crate) fn verb_error(letter: char, type_name: &str, now: bool) -> Option<String> {
    const TEXT: &[&str] = &[
        "list",
        "map",
        "int",
        "uint",
        "double",
        "bool",
        "string",
        "bytes",
        "type",
        "null_type",
        "google.protobuf.Timestamp",
        "google.protobuf.Duration",
    ];
    let (allowed, why): (&[&str], _) = match letter {
        's' => (
            TEXT,
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and timestamps",
        ),
        'd' => (&["int", "uint"], "decimal clause can only be used on integers"),
        'f' if now => (&["double"], "fixed-point clause can only be used on doubles"),
        'f' => (&["double", "string"], "fixed-point clause can only be used on doubles"),
        'e' if now => (&["double"], "scientific clause can only be used on doubles"),
        'e' => (&["double", "string"], "scientific clause can only be used on doubles"),
        'b' => (&["int", "uint", "bool"], "only integers and bools can be formatted as binary"),
        'o' => (&["int", "uint"], "octal clause can only be used on integers"),
        _ => (
            &["int", "uint", "string", "bytes"],
            "only integers, byte buffers, and strings can be formatted as hex",
        ),
    };
    let fits = allowed.contains(&type_name) || type_name == "dyn" && !now;
    (!fits).then(|| format!("{why}, was given {type_name}"))
}

fn one(letter: char, precision: Option<usize>, value: &Value<'_>) -> Result<String, String> {
    let named = match value {
        Value::String(text) if matches!(letter, 'f' | 'e') => match &**text {
            "NaN" => Some(f64::NAN),
            "Infinity" => Some(f64::INFINITY),
            "-Infinity" => Some(f64::NEG_INFINITY),
            _ => None,
        },
        _ => None,
    };
    if let Some(number) = named {
        return Ok(float(letter, precision, number));
    }
    if let Some(why) = verb_error(letter, value.type_name(), true) {
        return Err(why);
    }
    let in_base = |number: i128| {
        let size = number.unsigned_abs();
        let digits = match letter {
            'b' => format!("{size:b}"),
            'o' => format!("{size:o}"),
            'x' => format!("{size:x}"),
            'X' => format!("{size:X}"),
            _ => size.to_string(),
        };
        if number < 0 { format!("-{digits}") } else { digits }
    };
    let hexadecimal = |bytes: &[u8]| -> String {
        let digits = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        if letter == 'X' { digits.to_uppercase() } else { digits }
    };
    Ok(match (letter, value) {
        ('s', value) => return text::formatted(value).map_err(|failure| failure.to_string()),
        (_, Value::Int(number)) => in_base(i128::from(*number)),
        (_, Value::Uint(number)) => in_base(i128::from(*number)),
        (_, Value::Bool(value)) => u8::from(*value).to_string(),
        (_, Value::Double(number)) => float(letter, precision, *number),
        (_, Value::String(text)) => hexadecimal(text.as_bytes()),
        (_, Value::Bytes(bytes)) => hexadecimal(bytes),
        _ => String::new(),
    })
}

fn float(letter: char, precision: Option<usize>, number: f64) -> String {
    let width = if letter == 'e' { precision.unwrap_or(DIGITS) } else { 0 };
    let text = if number.is_nan() {
        "NaN".to_owned()
    } else if number.is_infinite() {
        if number > 0.0 { "∞".to_owned() } else { "-∞".to_owned() }
    } else if letter == 'e' {
        scientific(number)
    } else {
        grouped(&format!("{number:.*}", precision.unwrap_or(DIGITS)))
    };
    format!("{text:>width$}")
}

/// `1,234,567.50`
fn grouped(number: &str) -> String {
    let (sign, number) = number.strip_prefix('-').map_or(("", number), |number| ("-", number));
    let (whole, fraction) = number.split_at(number.find('.').unwrap_or(number.len()));
    let mut out = sign.to_owned();
    for (index, digit) in whole.chars().enumerate() {
        if index > 0 && (whole.len() - index) % 3 == 0 {
            out.push(',');
        }
        out.push(digit);
    }
    out + fraction
}

/// `3.140000×10⁰⁰`. The precision does not change the digits.
fn scientific(number: f64) -> String {
    const RAISED: [char; 10] = ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'];
    let text = format!("{number:.DIGITS$e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, exponent) = exponent.strip_prefix('-').map_or(("", exponent), |exponent| ("⁻", exponent));
    let exponent = format!("{exponent:0>2}");
    let raised = exponent.chars().filter_map(|digit| RAISED.get(digit.to_digit(10)? as usize));
    format!("{digits}×10{sign}{}", raised.collect::<String>())
}
