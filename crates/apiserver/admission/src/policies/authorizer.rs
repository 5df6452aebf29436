//! The variable `authorizer` of expressions. Results are cached during a request, because several policies often ask
//! the same question.

use std::collections::HashMap;
use std::sync::Arc;

use apirequest::User;
use auth::authz::{self, Attributes};
use cel::value::authority::{Authorizer, Decision, Question};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::versioned_attributes::VersionedAttributes;
use crate::Environment;

pub(crate) struct CachingAuthorizer {
    environment: Environment,
    caller: User,
    runtime: Handle,
    known: Mutex<HashMap<Question, Decision>>,
}

impl CachingAuthorizer {
    /// Must be called on the async runtime.
    pub(crate) fn new(versioned: &VersionedAttributes<'_>) -> Arc<CachingAuthorizer> {
        Arc::new(CachingAuthorizer {
            environment: versioned.attributes.environment.clone(),
            caller: versioned.attributes.caller.clone(),
            runtime: Handle::current(),
            known: Mutex::default(),
        })
    }
}

impl Authorizer for CachingAuthorizer {
    /// Expressions run on threads that may block.
    fn decide(&self, question: &Question) -> Decision {
        if let Some(known) = self.known.lock().get(question) {
            return known.clone();
        }
        let account = question.service_account.as_ref().map(|(namespace, name)| {
            let groups = ["system:serviceaccounts", &format!("system:serviceaccounts:{namespace}")];
            User::new(format!("system:serviceaccount:{namespace}:{name}"), &groups)
        });
        let attributes = Attributes {
            verb: &question.verb,
            is_resource: question.path.is_empty(),
            namespace: &question.namespace,
            api_group: &question.group,
            api_version: if question.path.is_empty() { "*" } else { "" },
            resource: &question.resource,
            subresource: &question.subresource,
            name: &question.name,
            path: &question.path,
            field_selector: &question.field_selector,
            label_selector: &question.label_selector,
            ..Attributes::of_user(account.as_ref().unwrap_or(&self.caller))
        };
        let decided = self.environment.authorize(&attributes);
        let (allowed, reason, error) = match self.runtime.block_on(decided) {
            authz::Decision::Allow(reason) => (true, reason, String::new()),
            authz::Decision::Deny(reason) | authz::Decision::NoOpinion(reason) => {
                (false, reason, String::new())
            }
            authz::Decision::Failed(why) | authz::Decision::FailedClosed(why) => (false, String::new(), why),
        };
        let decision = Decision { allowed, reason, error };
        self.known.lock().insert(question.clone(), decision.clone());
        decision
    }
}

/// `authorizer.requestResource`
pub(crate) fn request_resource(versioned: &VersionedAttributes<'_>) -> Question {
    let resource = versioned.resource();
    Question {
        group: resource.group.to_string(),
        resource: resource.plural.to_string(),
        subresource: versioned.subresource().to_owned(),
        namespace: versioned.namespace_name().to_owned(),
        name: versioned.attributes.name.to_owned(),
        ..Question::default()
    }
}
