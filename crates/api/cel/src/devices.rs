//! Checks the selectors of devices in claims and device classes before they are stored.
//!
//! Source: k8s.io/dynamic-resource-allocation `cel/compile.go`. Not here: running them (crates/control/scheduler).

use std::sync::Arc;

use apimachinery::version::Release;

use crate::declare::{ATTRIBUTE, Declared, Shape};
use crate::program::COST_MAX;
use crate::{Environment, ProgramError, Type};

const DRIVER_LENGTH_MAX: i64 = 63;
const ATTRIBUTE_LENGTH_MAX: i64 = 64;
const ATTRIBUTES_MAX: i64 = 32;

fn environment(has_shared_devices: bool) -> Environment {
    let declared = |name: &str, shape, elements_max| {
        Arc::new(Declared { name: name.to_owned(), shape, elements_max, size_bytes_min: 1 })
    };
    let by_domain = |value| {
        declared("map", Shape::Map(declared("map", Shape::Map(value), ATTRIBUTES_MAX)), ATTRIBUTES_MAX)
    };
    let quantity = Shape::Plain(Type::Named("kubernetes.Quantity"));
    let fields = [
        ("allowMultipleAllocations", declared("bool", Shape::Plain(Type::Bool), 1)),
        ("attributes", by_domain(declared(ATTRIBUTE, Shape::Plain(Type::Dyn), ATTRIBUTE_LENGTH_MAX))),
        ("capacity", by_domain(declared("kubernetes.Quantity", quantity, 0))),
        ("driver", declared("string", Shape::Plain(Type::String), DRIVER_LENGTH_MAX)),
    ];
    let fields =
        fields.into_iter().filter(|(name, _)| has_shared_devices || *name != "allowMultipleAllocations");
    let fields = fields.map(|(name, field)| (name.to_owned(), field)).collect();
    Environment::new().for_new_expressions(true).declare_data(
        "device",
        &declared("kubernetes.DRADevice", Shape::Object(fields), 0),
        false,
    )
}

/// Why a selector may not be stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("must evaluate to bool or the unknown type, not {0}")]
    NotBool(String),
    #[error("too complex, exceeds cost limit")]
    TooCostly,
}

pub fn check_selector(expression: &str) -> Result<(), SelectorError> {
    check_compatible_selector(expression, Release::DEFAULT, true)
}

/// Refuses what the release `oldest` does not have. `has_shared_devices` is the feature gate DRAConsumableCapacity.
pub fn check_compatible_selector(
    expression: &str,
    oldest: Release,
    has_shared_devices: bool,
) -> Result<(), SelectorError> {
    let program = environment(has_shared_devices).compatible_with(Some(oldest)).compile(expression)?;
    match program.type_() {
        Type::Bool | Type::Dyn if program.cost().max > COST_MAX => Err(SelectorError::TooCostly),
        Type::Bool | Type::Dyn => Ok(()),
        other => Err(SelectorError::NotBool(other.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_is_a_cheap_condition_on_a_device() {
        for good in [
            r#"device.driver == "gpu.example.com" && device.allowMultipleAllocations"#,
            r#"device.attributes["gpu.example.com"].healthy"#,
            r#"device.attributes["gpu.example.com"].model.matches("^A[0-9]+$")"#,
            r#"device.attributes["gpu.example.com"]["model"].lowerAscii().contains("a100")"#,
            r#"device.attributes["gpu.example.com"].version.isGreaterThan(semver("1.0.0"))"#,
            r#"cel.bind(gpu, device.capacity["gpu.example.com"], gpu.memory.compareTo(quantity("1Gi")) >= 0)"#,
            r#"device.attributes.exists(domain, device.attributes[domain].exists(name, name == "a"))"#,
        ] {
            assert_eq!(check_selector(good), Ok(()), "{good}");
        }
        let nested = "device.attributes.all(a, ".repeat(4) + "true))))";
        for (bad, expected) in [
            ("device.", "compilation failed: "),
            ("device.colour == 1", "compilation failed: ERROR: <input>:1:7: undefined field 'colour'"),
            ("device.driver", "must evaluate to bool or the unknown type, not string"),
            (&nested, "too complex, exceeds cost limit"),
        ] {
            let error = check_selector(bad).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{bad}: {error}");
        }
    }
}
