//! Selectors of devices: expressions about `device`, its driver, attributes and capacity.
//!
//! Source: k8s.io/dynamic-resource-allocation `cel/compile.go`.

use cel::program::COST_MAX;
use cel::{Environment, Failure, Program, ProgramError, Type, Value};

use super::slices::{AttributeError, Device};

#[derive(Debug)]
pub(super) struct Expression {
    /// `None`: a kind of selector of a later Kubernetes version.
    program: Option<Result<Program, ProgramError>>,
}

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ExpressionError {
    #[error("CEL compile error: {0}")]
    Compile(#[from] ProgramError),
    #[error("CEL runtime error: {0}")]
    Attribute(#[from] AttributeError),
    #[error("CEL runtime error: {0}")]
    Evaluation(#[from] Failure),
    #[error("CEL runtime error: CEL result of type {type_name} could not be converted to bool")]
    NotBool { type_name: &'static str },
}

impl ExpressionError {
    /// What kube-scheduler appends to the error from 1.37 on.
    pub(super) fn advice(&self) -> &'static str {
        match self.to_string().contains("no such key:") {
            true => {
                ". consider using CEL optional chaining (.? followed by orValue()) or guarding the check with has() \
                 for optional fields"
            }
            false => "",
        }
    }
}

impl Expression {
    pub(super) fn new(text: Option<&str>) -> Expression {
        let environment = Environment::new().declare("device", Type::Dyn);
        let program = text.map(|text| environment.compile(text));
        Expression { program }
    }

    pub(super) fn is_known(&self) -> bool {
        self.program.is_some()
    }

    pub(super) fn selects(&self, device: &Device) -> Result<bool, ExpressionError> {
        let Some(program) = &self.program else { return Ok(false) };
        let program = program.as_ref().map_err(Clone::clone)?;
        match program.run(&[Some(device.value.clone()?)], COST_MAX).value? {
            Value::Bool(selected) => Ok(selected),
            other => Err(ExpressionError::NotBool { type_name: other.type_name() }),
        }
    }
}
