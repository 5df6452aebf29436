//! Limits of numbers. Integers are compared as integers.

use std::cmp::Ordering;

use serde_json::Number;

use super::Name;
use crate::Value;
use crate::structural::{Checks, Type};

/// The limits of a number in a schema.
pub(super) struct Range<'a> {
    pub(super) type_: Option<Type>,
    pub(super) format: &'a str,
    pub(super) checks: &'a Checks,
}

pub(super) enum Problem {
    /// Follows `spec.size in body `
    Field(String),
    /// `multipleOf` is not positive
    Factor(Value, String),
    /// Stands alone
    Loose(String),
}

#[derive(Clone, Copy)]
enum Num {
    Int(i64),
    Float(f64),
}

/// Schemas store limits as floats. Integers are compared with their integer part, as in Go.
fn whole_part(bound: f64) -> i64 {
    bound as i64
}

impl Range<'_> {
    pub(super) fn validate(&self, number: &Number, name: &Name<'_>) -> Vec<Problem> {
        let value = number.as_i64().map_or(Num::Float(number.as_f64().unwrap_or_default()), Num::Int);
        let mut problems = Vec::new();
        problems.extend(self.out_of_type(value, "Checked", name));
        let Checks { multiple_of, minimum, maximum, .. } = self.checks;
        // A limit that does not fit the type is an error itself, and is compared as a float.
        let mut compared = |limit: f64, what: &str| match self.out_of_type(Num::Float(limit), what, name) {
            Some(problem) => {
                problems.push(problem);
                Num::Float(number.as_f64().unwrap_or_default())
            }
            None => value,
        };
        let of_factor = multiple_of.and_then(|factor| multiple(compared(factor, "MultipleOf"), factor, name));
        let limits = [
            (minimum, self.checks.exclusive_minimum, "Minimum boundary", Ordering::Less, "greater than"),
            (maximum, self.checks.exclusive_maximum, "Maximum boundary", Ordering::Greater, "less than"),
        ];
        let of_limits = limits.map(|(limit, exclusive, what, beyond, words)| {
            let limit = (*limit)?;
            let (order, text) = compare(compared(limit, what), limit);
            let or_equal = if exclusive { "" } else { " or equal to" };
            (order == Some(beyond) || exclusive && order == Some(Ordering::Equal))
                .then(|| Problem::Field(format!("should be {words}{or_equal} {text}")))
        });
        problems.extend(of_factor.into_iter().chain(of_limits.into_iter().flatten()));
        problems
    }

    /// A number outside of the range of its type or format.
    fn out_of_type(&self, value: Num, what: &str, name: &Name<'_>) -> Option<Problem> {
        let type_ = self.type_?;
        let fits = match (type_, self.format, value) {
            (Type::Integer, "int32", Num::Int(value)) => i32::try_from(value).is_ok(),
            (Type::Integer, "int32", Num::Float(value)) => {
                value.fract() == 0.0 && (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&value)
            }
            (Type::Integer, _, Num::Float(value)) => value.fract() == 0.0 && value.abs() < i64::MAX as f64,
            (Type::Number, "float", Num::Float(value)) => value.abs() <= f64::from(f32::MAX),
            _ => true,
        };
        let format = match self.format {
            "int32" | "int64" | "float" => format!("with format {}", self.format),
            _ => "(default format)".to_owned(),
        };
        (!fits).then(|| {
            Problem::Loose(format!("{what} value must be of type {} {format} in {name}", type_.name()))
        })
    }
}

fn compare(value: Num, bound: f64) -> (Option<Ordering>, String) {
    match value {
        Num::Int(value) => (value.partial_cmp(&whole_part(bound)), whole_part(bound).to_string()),
        Num::Float(value) => (value.partial_cmp(&bound), go_float(bound)),
    }
}

/// For an integer the factor loses its fraction, so no integer is a multiple of 0.5.
fn multiple(value: Num, factor: f64, name: &Name<'_>) -> Option<Problem> {
    let (factor, is_multiple) = match value {
        Num::Int(value) => (factor.trunc(), value.checked_rem(whole_part(factor)) == Some(0)),
        Num::Float(value) => {
            (factor, is_whole(if factor < 1.0 { 1.0 / factor * value } else { value / factor }))
        }
    };
    let (_, text) = compare(value, factor);
    if factor <= 0.0 {
        let shown = if factor.fract() == 0.0 { whole_part(factor).into() } else { factor.into() };
        return Some(Problem::Factor(
            shown,
            format!("factor MultipleOf declared for {name} must be positive: {text}"),
        ));
    }
    (!is_multiple).then(|| Problem::Field(format!("should be a multiple of {text}")))
}

/// Whether a float is an integer. A positive one may be above it by a rounding error.
pub(super) fn is_whole(value: f64) -> bool {
    const SAFE: f64 = 9_007_199_254_740_991.0;
    value.abs() <= SAFE
        && (value.fract() == 0.0 || value > 1.0 && value.fract() / (value + value.trunc()) < 1e-9)
}

/// A float as Go's `%v` writes it: an exponent from 1e+06 on and below 1e-4.
pub fn go_float(value: f64) -> String {
    if value == 0.0 || (1e-4..1e6).contains(&value.abs()) || !value.is_finite() {
        return match value {
            _ if value.is_nan() => "NaN".to_owned(),
            f64::INFINITY => "+Inf".to_owned(),
            f64::NEG_INFINITY => "-Inf".to_owned(),
            value => value.to_string(),
        };
    }
    let text = format!("{value:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |exponent| ('-', exponent));
    format!("{digits}e{sign}{exponent:0>2}")
}
