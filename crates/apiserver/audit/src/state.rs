//! What the steps of a request have recorded about it so far.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::status::Status;
use apirequest::User;
use http::HeaderValue;

use crate::payload::Payload;
use crate::policy::Decision;
use crate::warnings::Warnings;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) caller: Option<Arc<User>>,
    pub(crate) impersonated: Option<Arc<User>>,
    /// The verb that allowed a constrained impersonation.
    pub(crate) impersonation_constraint: Option<String>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) flow: Option<Flow>,
    pub(crate) warnings: Warnings,
    pub(crate) failure: Option<Status>,
    pub(crate) authentication_failure: Option<String>,
    pub(crate) decision: Option<Decision>,
    /// The name of the created object, if the path does not contain it.
    pub(crate) object_name: Option<String>,
    pub(crate) request_body: Option<Payload>,
    pub(crate) response_body: Option<Payload>,
    pub(crate) panicked: bool,
    pub(crate) withholds_bodies: bool,
    pub(crate) closed: bool,
}

/// Uids of FlowSchema and PriorityLevelConfiguration, for the response headers.
#[derive(Clone)]
pub struct Flow {
    pub schema: HeaderValue,
    pub level: HeaderValue,
}
