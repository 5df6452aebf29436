//! Estimates the costs of calls and the sizes of their results.

use super::{CostRange, Estimator, Inside, LIST, ONE};
use crate::ast::{Expr, Kind, Literal};
use crate::types::Type;

const TEXT: f64 = 0.1;
const PATTERN: f64 = 0.25;
/// Each term of a selector creates a list and a structure.
const SELECTOR_TERM: f64 = 50.0;
/// The longest pattern of a named format that upstream assumes.
const FORMAT_PATTERN_LENGTH: f64 = 128.0;
const FORMAT_SIZE_MAX: u64 = 64;

pub(super) struct Estimate {
    pub(super) cost: CostRange,
    pub(super) size: Option<CostRange>,
}

impl From<CostRange> for Estimate {
    fn from(cost: CostRange) -> Estimate {
        Estimate { cost, size: None }
    }
}

fn sized(cost: CostRange, size: CostRange) -> Estimate {
    Estimate { cost, size: Some(size) }
}

/// An integer constant.
fn number(expr: Option<&Expr>) -> Option<u64> {
    match expr.map(|expr| &expr.kind) {
        Some(Kind::Literal(Literal::Int(number))) => Some(u64::try_from(*number).unwrap_or(0)),
        _ => None,
    }
}

/// The cost of an operation that creates a list of this size.
fn new_list(factor: f64, size: CostRange) -> Estimate {
    sized(size.scaled(factor).plus(ONE).plus(LIST), size)
}

impl Estimator<'_> {
    /// `costs` contains the costs of the arguments. The caller adds the cost of the target.
    pub(super) fn overload(
        &mut self,
        expr: &Expr,
        function: &str,
        overload: &str,
        target: Option<&Expr>,
        args: &[Expr],
        costs: &[CostRange],
    ) -> Estimate {
        let before = costs.iter().fold(CostRange::fixed(0), |sum, cost| sum.plus(*cost));
        let plus_args = |estimate: Estimate| Estimate { cost: estimate.cost.plus(before), ..estimate };
        if let Some(estimate) = self.of_lists(overload, target, args) {
            return plus_args(estimate);
        }
        if let Some(estimate) = self.of_kubernetes(function, overload, target, args) {
            return plus_args(estimate);
        }
        if let Some(estimate) = self.of_operators(expr, overload, args, costs) {
            return estimate;
        }
        plus_args(self.of_language(overload, target, args).unwrap_or(ONE.into()))
    }

    /// Operators whose cost depends on which arguments are evaluated.
    fn of_operators(
        &mut self,
        expr: &Expr,
        overload: &str,
        args: &[Expr],
        costs: &[CostRange],
    ) -> Option<Estimate> {
        match (overload, args, costs) {
            ("logical_and" | "logical_or", _, [first, ..]) => {
                let all = costs.iter().fold(CostRange::fixed(0), |sum, cost| sum.plus(*cost));
                Some(CostRange { min: first.min, max: all.max }.into())
            }
            ("conditional", [_, yes, no], [condition, yes_cost, no_cost]) => {
                let size = self.size(yes).union(self.size(no));
                let inside = Inside::union(self.known[yes.id].inside, self.known[no.id].inside);
                self.known[expr.id].inside = inside;
                Some(sized(condition.plus(yes_cost.union(*no_cost)), size))
            }
            ("add_string" | "add_bytes" | "add_list", [a, b], [a_cost, b_cost]) => {
                let size = self.size(a).plus(self.size(b));
                if let Some(inside) = Inside::union(self.known[a.id].inside, self.known[b.id].inside) {
                    self.known[expr.id].inside = Some(inside);
                }
                let own = if overload == "add_list" { ONE } else { size.scaled(TEXT) };
                Some(sized(own.plus(*a_cost).plus(*b_cost), size))
            }
            _ => None,
        }
    }

    fn of_language(&mut self, overload: &str, target: Option<&Expr>, args: &[Expr]) -> Option<Estimate> {
        let first = args.first().map(|arg| self.size(arg));
        let second = args.get(1).map(|arg| self.size(arg));
        let target = target.map(|target| self.size(target));
        Some(match (overload, target, first, second) {
            ("string_format", Some(target), ..) => target.scaled(TEXT).into(),
            ("string_to_bytes", _, Some(size), _) => {
                sized(size.scaled(TEXT), CostRange { max: size.max.saturating_mul(4), ..size })
            }
            ("bytes_to_string", _, Some(size), _) => {
                sized(size.scaled(TEXT), CostRange { min: size.min / 4, ..size })
            }
            ("strings_quote", _, Some(size), _) => {
                let max = size.max.saturating_mul(2).saturating_add(2);
                sized(size.scaled(TEXT), CostRange { min: size.min.saturating_add(2), max })
            }
            ("starts_with_string" | "ends_with_string", _, Some(size), _) => size.scaled(TEXT).into(),
            ("in_list", _, _, Some(list)) => list.into(),
            ("matches_string", Some(text), Some(pattern), _) => {
                text.plus(ONE).scaled(TEXT).times(pattern.scaled(PATTERN)).into()
            }
            ("contains_string", Some(text), Some(part), _) => {
                text.scaled(TEXT).times(part.scaled(TEXT)).into()
            }
            (overload, None, Some(a), Some(b)) if is_comparison(overload) => {
                let max = a.max.min(b.max);
                CostRange { min: u64::from(max > 0), max }.scaled(TEXT).into()
            }
            _ => return None,
        })
    }

    fn of_lists(&mut self, overload: &str, target: Option<&Expr>, args: &[Expr]) -> Option<Estimate> {
        if overload.starts_with("list_sets_") {
            let [a, b] = args else { return None };
            let factor = if overload == "list_sets_equivalent_list" { 2.0 } else { 1.0 };
            return Some(self.size(a).times(self.size(b)).scaled(factor).plus(ONE).into());
        }
        if overload == "lists_range" {
            let end = number(args.first()).unwrap_or(u64::MAX);
            return Some(new_list(1.0, CostRange::fixed(end)));
        }
        let target = target?;
        let is_sort = overload.starts_with("list_") && overload.ends_with("_sort");
        let is_sort_by = overload.ends_with("_sortByAssociatedKeys");
        if is_sort || is_sort_by {
            let keys = if is_sort_by { args.first()? } else { target };
            let text = if overload.starts_with("list_string") || overload.starts_with("list_bytes") {
                TEXT
            } else {
                0.0
            };
            let size = self.size(keys);
            return Some(new_list(2.0 + text, size.times(size)));
        }
        let size = self.size(target);
        Some(match overload {
            "list_slice" => {
                let (start, end) =
                    (number(args.first()).unwrap_or(0), number(args.get(1)).unwrap_or(size.max));
                new_list(1.0, CostRange::fixed(end.wrapping_sub(start)))
            }
            "list_reverse" => new_list(1.0, size),
            "list_distinct" => new_list(2.0, size.times(size)),
            "list_flatten" => new_list(1.0, size),
            "list_flatten_int" => new_list(number(args.first()).unwrap_or(u64::MAX) as f64, size),
            _ => return None,
        })
    }

    /// The size of the items of a list.
    fn items(&mut self, list: &Expr) -> Option<(CostRange, bool)> {
        let Type::List(item) = &self.checked.types[list.id] else { return None };
        let is_text = matches!(**item, Type::String | Type::Bytes);
        let declared = self.known[list.id].place.declared().and_then(|declared| declared.elements());
        Some((declared.map_or(CostRange::UNKNOWN, |item| super::of_declared(item)), is_text))
    }

    fn of_kubernetes(
        &mut self,
        function: &str,
        overload: &str,
        target: Option<&Expr>,
        args: &[Expr],
    ) -> Option<Estimate> {
        let first = args.first().map(|arg| self.size(arg));
        let own = target.map(|target| self.size(target));
        Some(match (function, own, first) {
            ("check", Some(_), _) => CostRange::fixed(super::CHECK_COST).into(),
            ("fieldSelector" | "labelSelector", Some(_), Some(size)) => {
                LIST.plus(size.scaled(TEXT)).plus(size.scaled(0.5).scaled(SELECTOR_TERM)).into()
            }
            (crate::library::patches::ESCAPE, None, Some(size)) => sized(size.scaled(TEXT), size),
            ("isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf", Some(size), _) => {
                match self.items(target?) {
                    Some((item, true)) => size.times(ONE.plus(item.scaled(TEXT))).into(),
                    Some(_) => size.into(),
                    None => size.scaled(TEXT).into(),
                }
            }
            ("url", None, Some(size)) => sized(size.scaled(TEXT), size),
            ("lowerAscii" | "upperAscii" | "substring" | "trim", Some(size), _) => {
                sized(size.scaled(TEXT), size)
            }
            ("replace", Some(size), Some(old)) => {
                let new = args.get(1).map_or(CostRange::UNKNOWN, |arg| self.size(arg));
                sized(size.scaled(2.0 * TEXT), replaced(size, old, new))
            }
            ("split", Some(size), _) => {
                let max = match args.get(1).map(|limit| &limit.kind) {
                    Some(Kind::Literal(Literal::Int(limit))) => limit.cast_unsigned(),
                    _ => size.max,
                };
                sized(size.scaled(2.0 * TEXT), CostRange { min: 0, max })
            }
            ("join", Some(list), separator) => {
                let item = self.items(target?).map_or(CostRange::fixed(0), |(item, _)| item);
                let between = CostRange { min: list.min.saturating_sub(1), max: list.max.saturating_sub(1) };
                let size =
                    list.times(item).plus(separator.map_or(CostRange::fixed(0), |size| size.times(between)));
                sized(size.scaled(TEXT), size)
            }
            ("find" | "findAll", Some(size), Some(pattern)) => {
                let cost = size.plus(ONE).scaled(TEXT).times(pattern.scaled(PATTERN));
                sized(cost, CostRange { min: 0, ..size })
            }
            (
                "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver",
                None,
                Some(size),
            ) => size.scaled(TEXT).into(),
            ("ip", None, Some(size)) => size.scaled(TEXT).into(),
            ("ip.isCanonical", None, Some(size)) => size.scaled(2.0 * TEXT).into(),
            ("containsIP" | "containsCIDR", Some(_), Some(other)) => {
                let address = CostRange { min: 4, max: 16 };
                let mut cost = address.plus(address).scaled(TEXT);
                if function == "containsCIDR" {
                    cost = cost.plus(address.scaled(TEXT)).plus(ONE);
                }
                if overload.ends_with("_string") {
                    cost = cost.plus(other.scaled(TEXT));
                }
                cost.into()
            }
            ("validate", Some(_), Some(size)) => {
                size.scaled(TEXT).scaled(FORMAT_PATTERN_LENGTH * PATTERN).into()
            }
            ("_==_", None, Some(_)) => self.equality(args)?.into(),
            _ => return None,
        })
    }

    /// The cost of comparing two values of a type of Kubernetes.
    fn equality(&mut self, args: &[Expr]) -> Option<CostRange> {
        let [a, b] = args else { return None };
        let (Type::Named(name), Type::Named(_)) = (self.type_(a.id), self.type_(b.id)) else { return None };
        let max = match *name {
            "kubernetes.NamedFormat" => FORMAT_SIZE_MAX,
            "kubernetes.URL" => self.try_size(b).map_or(1, |size| size.max),
            _ => 1,
        };
        Some(CostRange { min: 1, max }.scaled(TEXT))
    }
}

fn is_comparison(overload: &str) -> bool {
    matches!(overload, "equals" | "not_equals")
        || ["less", "greater"].into_iter().any(|prefix| {
            overload.starts_with(prefix) && (overload.ends_with("_string") || overload.ends_with("_bytes"))
        })
}

/// The size of a text after a replacement. The bounds result from replacing the shortest parts by the longest ones, and
/// the reverse.
fn replaced(text: CostRange, old: CostRange, new: CostRange) -> CostRange {
    let times = |size: u64, part: u64| size.div_ceil(part);
    let (count_max, kept_max) = match old.min {
        // An empty part matches around every character.
        0 => (text.max.saturating_add(1), text.max),
        least if new.max <= least => (0, text.max),
        least => (times(text.max, least), 0),
    };
    let (count_min, kept_min) = match old.max {
        0 => (text.min.saturating_add(1), text.min),
        most if most <= new.min => (0, text.min),
        most => (times(text.min, most), 0),
    };
    CostRange { min: count_min, max: count_max }.times(new).plus(CostRange { min: kept_min, max: kept_max })
}
