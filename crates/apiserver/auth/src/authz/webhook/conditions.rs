//! Match conditions of a webhook: CEL expressions that select the requests to send.
//!
//! Source: apiserver pkg/authorization/cel.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::Value;
use apimachinery::status::{FieldError, Path};
use cel::declare::{Declared, Shape};
use cel::program::COST_MAX;
use cel::{Environment, Program, Type};

const CONDITIONS_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
pub(super) enum ConditionError {
    #[error(
        "cel evaluation error: expression '{expression}' eval result type should be bool but got {found}"
    )]
    NotABoolean { expression: String, found: String },
    #[error("cel evaluation error: expression '{expression}' resulted in error: {source}")]
    Evaluation { expression: String, source: cel::Failure },
}

#[derive(Debug, Default)]
pub(crate) struct Conditions(Vec<(String, Program)>);

impl Conditions {
    pub(crate) fn compile(expressions: &[String], field: &Path<'_>) -> Result<Conditions, Vec<FieldError>> {
        let field = field.child("matchConditions");
        if expressions.len() > CONDITIONS_MAX {
            return Err(vec![FieldError::too_many(&field, expressions.len(), CONDITIONS_MAX)]);
        }
        let environment = Environment::new().declare_data("request", &request_type(), false);
        let (mut compiled, mut errors) = (Vec::new(), Vec::new());
        for (index, expression) in expressions.iter().enumerate() {
            let item = field.index(index);
            let field = item.child("expression");
            if expression.trim().is_empty() {
                errors.push(FieldError::required(&field, ""));
                continue;
            }
            if expressions[..index].contains(expression) {
                errors.push(FieldError::duplicate(&field, expression.as_str()));
                continue;
            }
            match environment.compile(expression) {
                Ok(program) if matches!(program.type_(), Type::Bool) => {
                    compiled.push((expression.clone(), program));
                }
                Ok(program) => {
                    let why = format!("must evaluate to bool but got {}", program.type_());
                    errors.push(FieldError::invalid(&field, expression.as_str(), why));
                }
                Err(error) => {
                    errors.push(FieldError::invalid(&field, expression.as_str(), error.to_string()));
                }
            }
        }
        if errors.is_empty() { Ok(Conditions(compiled)) } else { Err(errors) }
    }

    /// Whether all conditions hold. A false one takes precedence over one with an error.
    pub(super) fn select(&self, request: &Value) -> Result<bool, Vec<ConditionError>> {
        let mut errors = Vec::new();
        for (expression, program) in &self.0 {
            let outcome = cel::value::of_json(request, None, false)
                .and_then(|request| program.run(&[Some(request)], COST_MAX).value);
            match outcome {
                Ok(cel::Value::Bool(true)) => {}
                Ok(cel::Value::Bool(false)) => return Ok(false),
                Ok(other) => errors.push(ConditionError::NotABoolean {
                    expression: expression.clone(),
                    found: other.type_name().to_string(),
                }),
                Err(source) => {
                    errors.push(ConditionError::Evaluation { expression: expression.clone(), source })
                }
            }
        }
        if errors.is_empty() { Ok(true) } else { Err(errors) }
    }
}

fn request_type() -> Arc<Declared> {
    let declared = |name: &str, shape: Shape| {
        Arc::new(Declared { name: name.to_owned(), shape, elements_max: 0, size_bytes_min: 0 })
    };
    let text = || declared("string", Shape::Plain(Type::String));
    let texts = || declared("list", Shape::List(text()));
    let object = |name: &str, texts: &[&str], others: Vec<(&str, Arc<Declared>)>| {
        let mut fields: BTreeMap<String, Arc<Declared>> =
            texts.iter().map(|field| ((*field).to_owned(), text())).collect();
        fields.extend(others.into_iter().map(|(name, declared)| (name.to_owned(), declared)));
        declared(&format!("kubernetes.{name}"), Shape::Object(fields))
    };
    let selector = |name: &str| {
        let requirement = object("SelectorRequirement", &["key", "operator"], vec![("values", texts())]);
        object(name, &["rawSelector"], vec![("requirements", declared("list", Shape::List(requirement)))])
    };
    let about = object(
        "ResourceAttributes",
        &["namespace", "verb", "group", "version", "resource", "subresource", "name"],
        vec![
            ("fieldSelector", selector("FieldSelectorAttributes")),
            ("labelSelector", selector("LabelSelectorAttributes")),
        ],
    );
    object(
        "SubjectAccessReviewSpec",
        &["user", "uid"],
        vec![
            ("groups", texts()),
            ("extra", declared("map", Shape::Map(texts()))),
            ("resourceAttributes", about),
            ("nonResourceAttributes", object("NonResourceAttributes", &["path", "verb"], Vec::new())),
        ],
    )
}
