//! How simulated pods behave: their annotations, and rules that stand in for these on the pods of a selector.
//!
//! Each entry of a ConfigMap `simulated-pods` is a rule, such as `{selector: app=web, ready: false}`. For each setting,
//! the pod's annotation counts first, then the rules of its namespace in the order of their names, then those of
//! `kube-system`.

use std::borrow::Cow;

use apimachinery::quantity::Quantity;
use apimachinery::selector::{LabelSelector, SelectorError};
use apimachinery::views::View;
use apimachinery::views::corev1::ConfigMap;
use apimachinery::{Value, meta, yaml};

use crate::exec;

pub const START_SECONDS: &str = "simulation.binnacle.dev/start-seconds";
pub const RUN_SECONDS: &str = "simulation.binnacle.dev/run-seconds";
pub const EXIT_CODE: &str = "simulation.binnacle.dev/exit-code";
pub const READY: &str = "simulation.binnacle.dev/ready";
pub const CPU: &str = "simulation.binnacle.dev/cpu";
pub const MEMORY: &str = "simulation.binnacle.dev/memory";
#[doc(hidden)]
pub const LOG: &str = "simulation.binnacle.dev/log";
#[doc(hidden)]
pub const EXEC: &str = "simulation.binnacle.dev/exec";
const DOMAIN: &str = "simulation.binnacle.dev/";

/// The name of the ConfigMaps with rules.
pub const RULES: &str = "simulated-pods";
/// The namespace whose rules are for all pods.
pub const FOR_ALL: &str = "kube-system";

/// The valid rules of one ConfigMap.
#[derive(Debug, Default)]
pub struct Rules(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    selector: LabelSelector,
    annotations: Vec<(String, String)>,
}

#[derive(Debug, thiserror::Error)]
pub enum RuleError {
    #[error(transparent)]
    Yaml(#[from] yaml::DecodeError),
    #[error("expected a map such as {{selector: app=web, ready: false}}")]
    NoMap,
    #[error("selector: {0}")]
    Selector(#[from] SelectorError),
    #[error(
        "{0:?} is none of selector, start-seconds, run-seconds, exit-code, ready, cpu, memory, log and exec"
    )]
    Unknown(String),
    #[error("{name} must be {expected}")]
    Value { name: String, expected: &'static str },
}

impl Rules {
    /// Also returns the names of the invalid rules, which have no effect.
    pub fn read(config_map: &Value) -> (Rules, Vec<(&str, RuleError)>) {
        let mut entries: Vec<(&str, &str)> = ConfigMap::of(config_map).data().iter().collect();
        entries.sort_unstable();
        let (mut rules, mut errors) = (Vec::new(), Vec::new());
        for (name, text) in entries {
            match Rule::read(text) {
                Ok(rule) => rules.push(rule),
                Err(error) => errors.push((name, error)),
            }
        }
        (Rules(rules), errors)
    }
}

impl Rule {
    fn read(text: &str) -> Result<Rule, RuleError> {
        let (Value::Object(settings), _) = yaml::decode(text.as_bytes())? else {
            return Err(RuleError::NoMap);
        };
        let mut rule = Rule { selector: LabelSelector::everything(), annotations: Vec::new() };
        for (name, value) in settings {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let annotation = format!("{DOMAIN}{name}");
            let (is_valid, expected) = match annotation.as_str() {
                _ if name == "selector" && value.is_string() => {
                    rule.selector = LabelSelector::parse(&text)?;
                    continue;
                }
                _ if name == "selector" => (false, "a text such as app=web"),
                START_SECONDS | RUN_SECONDS | EXIT_CODE => (text.parse::<u32>().is_ok(), "a whole number"),
                READY => (text.parse::<bool>().is_ok(), "true or false"),
                CPU | MEMORY => (amount(&text).is_some(), "a quantity such as 300m or 1Gi"),
                LOG => (!value.is_array() && !value.is_object(), "a text"),
                EXEC => (exec::read(&text).is_some(), exec::EXPECTED),
                _ => return Err(RuleError::Unknown(name)),
            };
            if !is_valid {
                return Err(RuleError::Value { name, expected });
            }
            rule.annotations.push((annotation, text));
        }
        Ok(rule)
    }
}

/// The value of the annotation `CPU` or `MEMORY`.
pub fn amount(text: &str) -> Option<Quantity> {
    Quantity::parse(text.trim()).ok().filter(|amount| !amount.is_negative())
}

/// The pod as if it had the annotations of the rules that select it. `of_namespace` finds the rules of a namespace.
pub fn with_rules<'a, 'r>(
    pod: &'a Value,
    of_namespace: impl Fn(&str) -> Option<&'r Rules>,
) -> Cow<'a, Value> {
    let mut ruled = Cow::Borrowed(pod);
    let rules = [meta::of(pod).namespace(), FOR_ALL].into_iter().filter_map(of_namespace);
    let selecting = rules.flat_map(|rules| &rules.0).filter(|rule| rule.selector.matches_object(pod));
    for (key, value) in selecting.flat_map(|rule| &rule.annotations) {
        if meta::of(&ruled).annotation(key).is_none() {
            meta::of_mut(ruled.to_mut()).set_annotation(key, value);
        }
    }
    ruled
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_pod_counts_first_then_its_namespace_then_the_cluster() {
        let own =
            json!({"data": {"b": "{cpu: 2, memory: 2}", "a": "{selector: app=web, cpu: 1, ready: no}"}});
        let (own, all) =
            (Rules::read(&own).0, Rules::read(&json!({"data": {"a": "memory: 3\nexit-code: 3"}})).0);
        let pod =
            json!({"metadata": {"namespace": "d", "labels": {"app": "web"}, "annotations": {READY: "true"}}});
        let ruled = with_rules(&pod, |namespace| Some(if namespace == "d" { &own } else { &all }));
        assert_eq!(
            ruled["metadata"]["annotations"],
            json!({READY: "true", CPU: "1", MEMORY: "2", EXIT_CODE: "3"})
        );
        assert!(matches!(with_rules(&pod, |_| None), Cow::Borrowed(_)));
    }

    #[test]
    fn an_invalid_rule_is_named() {
        for (text, error) in [
            ("ready", "expected a map"),
            ("redy: false", "\"redy\" is none of"),
            ("run-seconds: 5s", "run-seconds must be a whole number"),
            ("exec: [{comand: id}]", "exec must be a list"),
            ("exec: [{exit-code: 256}]", "exec must be a list"),
            ("cpu: -1", "cpu must be a quantity"),
            ("selector: {app: web}", "selector must be a text"),
        ] {
            let config_map = json!({"data": {"rule": text}});
            let (rules, errors) = Rules::read(&config_map);
            assert!(rules.0.is_empty() && errors[0].1.to_string().starts_with(error), "{errors:?}");
        }
    }
}
