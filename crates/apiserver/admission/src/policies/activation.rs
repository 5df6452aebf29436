//! The variables of expressions in policies and match conditions for one request, in a form that can be sent to another
//! thread.

use std::sync::Arc;

use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::status::Status;
use apimachinery::views::List;
use apimachinery::views::admissionregistrationv1::MatchCondition;
use cel::policies::{CONDITIONS_COST_MAX, Exhausted, Expression, Inputs, Kind, Variables};
use cel::value::authority::Question;

use super::authorizer::{CachingAuthorizer, request_resource};
use super::versioned_attributes::VersionedAttributes;

#[derive(Clone)]
pub(crate) struct Activation {
    pub(crate) object: Option<Arc<Value>>,
    old: Option<Arc<Value>>,
    namespace: Option<Arc<Value>>,
    request: Arc<Value>,
    authorizer: Arc<CachingAuthorizer>,
    about: Question,
}

impl Activation {
    /// `object` is in its current version; expressions see it in the version `matched`.
    pub(crate) async fn new(
        versioned: &VersionedAttributes<'_>,
        authorizer: &Arc<CachingAuthorizer>,
        matched: &Arc<Resource>,
        object: Option<&Value>,
    ) -> Result<Activation, Status> {
        let shown = match object {
            Some(object) => Some(Arc::new(versioned.object(object, matched).await?)),
            None => None,
        };
        Ok(Activation {
            request: Arc::new(Value::Object(versioned.request(matched, shown.as_deref()))),
            object: shown,
            old: versioned.old(matched).await?.map(Arc::new),
            namespace: versioned.namespace_object(),
            authorizer: authorizer.clone(),
            about: request_resource(versioned),
        })
    }

    pub(crate) fn inputs<'a>(&'a self, params: Option<&'a Value>) -> Inputs<'a> {
        Inputs {
            object: self.object.as_deref(),
            old_object: self.old.as_deref(),
            namespace: self.namespace.as_deref(),
            request: Some(&self.request),
            params,
            authorizer: Some((self.authorizer.clone(), self.about.clone())),
        }
    }
}

/// Match conditions could not be evaluated, and the failure policy is `Fail`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConditionsError {
    /// One text for each expression that failed
    #[error("{}", apiconfig::aggregate(.0))]
    Expressions(Vec<String>),
    #[error(transparent)]
    Exhausted(Exhausted),
}

/// `matchConditions` of a policy or a webhook.
#[derive(Debug)]
pub(crate) struct MatchConditions {
    expressions: Vec<Expression>,
    fails_closed: bool,
}

impl MatchConditions {
    pub(crate) fn compile(
        conditions: List<'_, MatchCondition<'_>>,
        variables: &Variables,
        fails_closed: bool,
    ) -> MatchConditions {
        let sources = conditions.iter().map(|condition| condition.expression());
        let expressions = sources.map(|source| variables.compile(source, Kind::Condition)).collect();
        MatchConditions { expressions, fails_closed }
    }

    /// Whether all conditions hold. A false one decides, even if others have errors. An error refuses the request.
    pub(crate) fn hold(
        &self,
        variables: &Variables,
        activation: &Activation,
        params: Option<&Value>,
    ) -> Result<bool, ConditionsError> {
        if self.expressions.is_empty() {
            return Ok(true);
        }
        let inputs = Inputs { namespace: None, ..activation.inputs(params) };
        let mut run = variables.run(&inputs, CONDITIONS_COST_MAX);
        let mut errors = Vec::new();
        for expression in &self.expressions {
            match run.condition(expression) {
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => return Ok(false),
                Ok(Err(why)) => errors.push(why),
                Err(exhausted) if self.fails_closed => return Err(ConditionsError::Exhausted(exhausted)),
                Err(_) => return Ok(false),
            }
        }
        if errors.is_empty() || !self.fails_closed {
            return Ok(errors.is_empty());
        }
        Err(ConditionsError::Expressions(errors))
    }
}
