//! Requests to an authorizer, which expressions build step by step. Not here: the authorizer.

use std::fmt;
use std::sync::Arc;

/// Decides what users may do.
pub trait Authorizer: Send + Sync {
    fn decide(&self, question: &Question) -> Decision;
}

/// The request. Empty fields are absent. Without a resource it concerns a path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Question {
    /// Namespace and name. `None` means the user who sent the request.
    pub service_account: Option<(String, String)>,
    pub verb: String,
    pub path: String,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    /// Selects a part of a list. If it is invalid, the request concerns the whole list.
    pub field_selector: String,
    pub label_selector: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: String,
    /// The error of a request that could not be decided; otherwise empty
    pub error: String,
}

/// How much of the request is specified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    User,
    Path,
    Group,
    Resource,
}

/// A request with its authorizer.
#[derive(Clone)]
pub struct Authority {
    pub authorizer: Arc<dyn Authorizer>,
    pub question: Question,
    pub step: Step,
}

impl Authority {
    pub(crate) fn type_name(&self) -> &'static str {
        match self.step {
            Step::User => "kubernetes.authorization.Authorizer",
            Step::Path => "kubernetes.authorization.PathCheck",
            Step::Group => "kubernetes.authorization.GroupCheck",
            Step::Resource => "kubernetes.authorization.ResourceCheck",
        }
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:?})", self.type_name(), self.question)
    }
}
