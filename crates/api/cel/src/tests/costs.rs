//! Costs must equal upstream's, because definitions are accepted or refused by them.

use apimachinery::structural::Schema;
use serde_json::{Value as Json, json};

use crate::declare::declare;
use crate::program::Environment;

const COSTS: &str = include_str!("costs.txt");

#[test]
fn costs_are_those_that_upstream_reckons_with() {
    let mut problems = Vec::new();
    for line in COSTS.lines().filter(|line| !line.starts_with('#')) {
        let (what, wanted) = line.split_once("  =>  ").unwrap();
        let found = match what.split_once("}  ") {
            Some((schema, rule)) => of_schema(&format!("{schema}}}"), rule, wanted),
            None => of_expression(what),
        };
        if found.as_deref() != Ok(wanted) {
            problems.push(format!("{what}  =>  {wanted}, but: {found:?}"));
        }
    }
    assert!(problems.is_empty(), "{} problems\n{}", problems.len(), problems.join("\n"));
}

fn of_expression(source: &str) -> Result<String, String> {
    let program = Environment::new().compile(source).map_err(|error| error.to_string())?;
    Ok(format!("{} {}", program.cost().min, program.cost().max))
}

/// `wanted` replaces `MAX` in the schema.
fn of_schema(schema: &str, rule: &str, wanted: &str) -> Result<String, String> {
    fn limit(schema: &mut Json, max: Option<&Json>) {
        let Json::Object(members) = schema else { return };
        match max {
            Some(max) => {
                members.values_mut().filter(|value| *value == "MAX").for_each(|value| *value = max.clone())
            }
            None => members.retain(|_, value| value != "MAX"),
        }
        members.values_mut().for_each(|value| limit(value, max));
    }
    let cost = |max: Option<Json>| {
        let mut schema: Json = serde_json::from_str(schema).map_err(|error| error.to_string())?;
        limit(&mut schema, max.as_ref());
        let schema = Schema::parse(&schema).map_err(|error| error.to_string())?;
        let declared = declare(&schema, false, "selfType").ok_or("not declared")?;
        let environment = Environment::new()
            .declare_data("self", &declared, false)
            .declare_data("oldSelf", &declared, false);
        Ok::<u64, String>(environment.compile(rule).map_err(|error| error.to_string())?.cost().max)
    };
    let max = wanted.split(' ').nth(1).unwrap().parse::<u64>().unwrap();
    let free = match (cost(None)?, wanted.starts_with('>')) {
        (cost, true) if cost > 100_000_000 => ">".to_owned(),
        (cost, _) => cost.to_string(),
    };
    Ok(format!("{free} {max} {}", cost(Some(json!(max)))?))
}
