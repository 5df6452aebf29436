//! Lists and sets.

use std::cmp::Ordering;
use std::sync::Arc;

use apimachinery::structural::ListType;

use super::{Implementation, numbers};
use crate::value::{BuiltMap, Evaluated, Failure, List, Map, Value, compare, equal, keys_of};

pub(super) fn implementation(function: &str) -> Option<Implementation> {
    Some(match function {
        "@in" => contains,
        "cel.@mapInsert" => insert,
        "isSorted" => is_sorted,
        "sum" => |args| sum(args, Value::Int(0)),
        "list_uint_sum_uint" => |args| sum(args, Value::Uint(0)),
        "list_double_sum_double" => |args| sum(args, Value::Double(0.0)),
        "list_duration_sum_duration" => |args| sum(args, Value::Duration(0)),
        "max" => |args| extreme(args, "max", Ordering::Less),
        "min" => |args| extreme(args, "min", Ordering::Greater),
        "slice" => slice,
        "flatten" => |args| match args {
            [Value::List(list)] => flatten(list, 1).map(Value::list),
            [Value::List(_), Value::Int(..0)] => Err(Failure::new("level must be non-negative")),
            [Value::List(list), Value::Int(depth)] => flatten(list, *depth).map(Value::list),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "lists.range" => |args| match args {
            [Value::Int(end)] => Ok(Value::list((0..*end).map(Value::Int).collect())),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "reverse" => |args| {
            let mut items = items(args)?;
            items.reverse();
            Ok(Value::list(items))
        },
        "distinct" => distinct,
        "sort" => |args| {
            let items = items(args)?;
            sorted(items.clone(), items)
        },
        "@sortByAssociatedKeys" => |args| match args {
            [Value::List(list), Value::List(keys)] => sorted(list.to_vec()?, keys.to_vec()?),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "sets.contains" => |args| sets(args, includes),
        "sets.equivalent" => |args| sets(args, |a, b| Ok(includes(a, b)? && includes(b, a)?)),
        "sets.intersects" => |args| {
            sets(args, |a, b| {
                for item in a.iter() {
                    if b.contains(&item?)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            })
        },
        _ => return None,
    })
}

fn items<'a>(args: &[Value<'a>]) -> Result<Vec<Value<'a>>, Failure> {
    match args {
        [Value::List(list), ..] => list.to_vec(),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

/// `a + b`. In a set, only new items are added. In a list with keys, items of `b` replace those of `a` with the same
/// keys.
pub(super) fn join<'a>(a: &List<'a>, b: &List<'a>) -> Evaluated<'a> {
    let mut joined = a.to_vec()?;
    let unordered = a.unordered();
    match unordered {
        Some((_, ListType::Set)) => {
            for item in b.iter() {
                let item = item?;
                if !a.contains(&item)? {
                    joined.push(item);
                }
            }
        }
        Some((schema, _)) => {
            let keys: Vec<Vec<Value<'a>>> =
                joined.iter().map(|item| keys_of(schema, item)).collect::<Result<_, _>>()?;
            for item in b.iter() {
                let item = item?;
                let wanted = keys_of(schema, &item)?;
                let mut at = None;
                for (index, keys) in keys.iter().enumerate() {
                    if crate::value::same_keys(keys, &wanted)? {
                        at = Some(index);
                        break;
                    }
                }
                match at {
                    Some(index) => joined[index] = item,
                    None => joined.push(item),
                }
            }
        }
        None => {
            for item in b.iter() {
                joined.push(item?);
            }
        }
    }
    Ok(match unordered {
        Some((schema, _)) => Value::List(List::Joined(Arc::new(joined), schema)),
        None => Value::list(joined),
    })
}

fn contains<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    match args {
        [item, Value::List(list)] => Ok(Value::Bool(list.contains(item)?)),
        [key, Value::Map(map)] => Ok(Value::Bool(map.has(key)?)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn insert<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let [Value::Map(map), rest @ ..] = args else { return Err(Failure::NO_OVERLOAD) };
    let mut built = BuiltMap::default();
    let mut copy = |map: &Map<'a>| {
        for key in map.keys() {
            let value = map.get(&key)?.unwrap_or(Value::Null);
            built.insert(key, value)?;
        }
        Ok::<(), Failure>(())
    };
    copy(map)?;
    match rest {
        [Value::Map(new)] => copy(new)?,
        [key, value] => built.insert(key.clone(), value.clone())?,
        _ => return Err(Failure::NO_OVERLOAD),
    }
    Ok(Value::Map(Map::Built(Arc::new(built))))
}

fn is_sorted<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    for pair in items(args)?.windows(2) {
        if compare(&pair[0], &pair[1])? == Ordering::Greater {
            return Ok(Value::Bool(false));
        }
    }
    Ok(Value::Bool(true))
}

/// `nothing` is the sum of an empty list.
fn sum<'a>(args: &[Value<'a>], nothing: Value<'a>) -> Evaluated<'a> {
    let add = numbers::implementation("_+_").ok_or(Failure::NO_OVERLOAD)?;
    let mut total = None;
    for item in items(args)? {
        total = Some(match total {
            None => item,
            Some(total) => add(&[total, item])?,
        });
    }
    Ok(total.unwrap_or(nothing))
}

fn extreme<'a>(args: &[Value<'a>], name: &str, replaced_when: Ordering) -> Evaluated<'a> {
    let mut best: Option<Value<'a>> = None;
    for item in items(args)? {
        let better = match &best {
            None => true,
            Some(best) => compare(best, &item)? == replaced_when,
        };
        if better {
            best = Some(item);
        }
    }
    best.ok_or_else(|| Failure::new(format!("{name} called on empty list")))
}

fn slice<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let [Value::List(list), Value::Int(start), Value::Int(end)] = args else {
        return Err(Failure::NO_OVERLOAD);
    };
    let refuse = |why: String| Err(Failure::new(format!("cannot slice({start}, {end}), {why}")));
    let (Ok(from), Ok(to)) = (usize::try_from(*start), usize::try_from(*end)) else {
        return refuse("negative indexes not supported".to_owned());
    };
    if from > to {
        return refuse("start index must be less than or equal to end index".to_owned());
    }
    if to > list.len() {
        return refuse(format!("list is length {}", list.len()));
    }
    (from..to).filter_map(|index| list.get(index)).collect::<Result<Vec<_>, _>>().map(Value::list)
}

fn flatten<'a>(list: &List<'a>, depth: i64) -> Result<Vec<Value<'a>>, Failure> {
    let mut flat = Vec::new();
    for item in list.iter() {
        match item? {
            Value::List(inner) if depth > 0 => flat.extend(flatten(&inner, depth - 1)?),
            other => flat.push(other),
        }
    }
    Ok(flat)
}

fn distinct<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let mut kept: Vec<Value<'a>> = Vec::new();
    'items: for item in items(args)? {
        for other in &kept {
            if equal(other, &item)? {
                continue 'items;
            }
        }
        kept.push(item);
    }
    Ok(Value::list(kept))
}

fn sorted<'a>(list: Vec<Value<'a>>, keys: Vec<Value<'a>>) -> Evaluated<'a> {
    if list.len() != keys.len() {
        return Err(Failure::new(format!(
            "@sortByAssociatedKeys() expected a list of the same size as the associated keys list, but got {} and {} elements respectively",
            list.len(),
            keys.len()
        )));
    }
    let type_name = keys.first().map(Value::type_name);
    if keys.iter().any(|key| Some(key.type_name()) != type_name) {
        return Err(Failure::new("list elements must have the same type"));
    }
    for key in &keys {
        compare(key, key).map_err(|_| Failure::new("list elements must be comparable"))?;
    }
    let mut pairs: Vec<(Value<'a>, Value<'a>)> = keys.into_iter().zip(list).collect();
    pairs.sort_by(|(a, _), (b, _)| compare(a, b).unwrap_or(Ordering::Equal));
    Ok(Value::list(pairs.into_iter().map(|(_, item)| item).collect()))
}

fn sets<'a>(
    args: &[Value<'a>],
    predicate: fn(&List<'a>, &List<'a>) -> Result<bool, Failure>,
) -> Evaluated<'a> {
    match args {
        [Value::List(a), Value::List(b)] => Ok(Value::Bool(predicate(a, b)?)),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn includes<'a>(list: &List<'a>, wanted: &List<'a>) -> Result<bool, Failure> {
    for item in wanted.iter() {
        if !list.contains(&item?)? {
            return Ok(false);
        }
    }
    Ok(true)
}
