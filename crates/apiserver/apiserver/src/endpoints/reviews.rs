//! TokenReview, SubjectAccessReview and similar requests, which are answered but not stored.
//!
//! Invariants: a `Self...` review always concerns the caller, whatever the body contains. As for requests, a denial is
//! returned only after the index has caught up.
//! Not here: authorization of the review itself (chain.rs).

use std::sync::Arc;
use std::time::Duration;

use apimachinery::kinds::Resource;
use apimachinery::selector::{FieldSelector, LabelSelector};
use apimachinery::status::{GroupKind, Status};
use apimachinery::views::authenticationv1::{TokenReview, TokenReviewStatusMut};
use apimachinery::views::authorizationv1::{
    SelfSubjectRulesReview, SelfSubjectRulesReviewMut, SubjectAccessReview, SubjectAccessReviewStatusMut,
    SubjectRulesReviewStatusMut,
};
use apimachinery::views::{List, View, ViewMut};
use apimachinery::{Value, managed_fields, meta, time, validate};
use apirequest::options::WriteOptions;
use apirequest::user::{read_user, user_info};
use apirequest::{Body, User, negotiate, now_s};
use auth::authn::Bearer;
use auth::authz::rules::Rule;
use auth::authz::{Attributes, Authorized, Decision, RuleList};
use futures_util::future::BoxFuture;
use http::{Method, Response, StatusCode};
use registry::Write;
use serde_json::json;
use tokio::time::Instant;

use super::{body, manager};
use crate::ApiServer;

/// For requests without a timeout.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn dispatch(
    server: &ApiServer,
    resource: &Arc<Resource>,
    mut request: Authorized,
) -> Result<Response<Body>, Status> {
    let named = !request.info().name.is_empty() || !request.info().subresource.is_empty();
    if named || request.info().namespace.is_empty() == resource.namespaced {
        return Err(Status::no_such_resource());
    }
    if request.parts().method != Method::POST {
        return Err(Status::http_method_not_allowed());
    }
    let body = request.read_body().await?;
    let mut review = negotiate::decode_object(resource.type_name, &request.parts().headers, body)?;
    if !review.is_object() {
        return Err(Status::bad_request("the body must be an object"));
    }
    meta::of_mut(&mut review).set_type(&resource.api_version(), &resource.kind);
    body::place(&mut review, &request.info().namespace)?;
    admit(server, resource, &request, &mut review).await?;
    let errors = validate::create_with(server.config().feature_gates.gates(), resource, &review);
    if !errors.is_empty() {
        // As upstream, the error names no kind.
        return Err(Status::invalid(GroupKind::new(&resource.group, ""), "", &errors));
    }
    let status = match &*resource.kind {
        "SelfSubjectAccessReview" => access(server, request.caller(), &review).await,
        "SubjectAccessReview" | "LocalSubjectAccessReview" => {
            let spec = SubjectAccessReview::of(&review).spec();
            access(server, &read_user(spec.user(), spec.uid(), spec.groups(), spec.extra()), &review).await
        }
        "SelfSubjectRulesReview" => rules(server, request.caller(), &review)?,
        "SelfSubjectReview" => json!({ "userInfo": user_info(request.caller()) }),
        "TokenReview" => token(server, &review).await?,
        kind => return Err(Status::not_implemented(format!("the review {kind}"))),
    };
    if review.get("metadata").is_none() {
        review["metadata"] = json!({});
    }
    match &*resource.kind {
        "SelfSubjectReview" => {
            meta::of_mut(&mut review).set_creation_timestamp(&time::format_s(now_s()));
        }
        // The response does not repeat the question.
        "SelfSubjectRulesReview" => {
            meta::of_mut(&mut review).fields().clear();
            SelfSubjectRulesReviewMut::of(&mut review).spec().set_json(json!({}));
        }
        _ => {}
    }
    review["status"] = status;
    negotiate::encode_object(resource.type_name, &request.parts().headers, StatusCode::CREATED, &review)
}

/// Admission also checks reviews. Boxed, because the future of admission is large.
fn admit<'a>(
    server: &'a ApiServer,
    resource: &'a Arc<Resource>,
    request: &'a Authorized,
    review: &'a mut Value,
) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let query = request.parts().uri.query().unwrap_or_default();
        let options = WriteOptions::parse(query, "CreateOptions")?;
        let write = Write {
            caller: request.caller(),
            resource,
            namespace: &request.info().namespace,
            subresource: "",
            manager: manager(request, &options),
            options,
            applies: false,
            is_of_collection: false,
            conversions: Default::default(),
            empty_fields: Default::default(),
            deadline: request.deadline().unwrap_or_else(|| Instant::now() + ADMISSION_TIMEOUT),
            notes: Some(request.notes()),
        };
        write.record(&Value::Null, review);
        managed_fields::unfold(review);
        let name = meta::of(review).name().to_owned();
        server.registry().admit_body(&write, &name, review).await
    })
}

/// Checks whether `user` may do what a review describes; all three kinds of access reviews have the same attributes.
async fn access(server: &ApiServer, user: &User, review: &Value) -> Value {
    let spec = SubjectAccessReview::of(review).spec();
    let (object, path) = (spec.resource_attributes(), spec.non_resource_attributes());
    let (fields, labels) = (object.field_selector(), object.label_selector());
    let (mut errors, mut terms): (Vec<String>, Vec<_>) = Default::default();
    terms.extend(fields.requirements().iter().map(|one| field_term(one.key(), one.operator(), one.values())));
    let raw = fields.raw_selector();
    terms.extend((!raw.is_empty()).then(|| FieldSelector::parse(raw).ok().map(|_| raw.to_owned())));
    let field_selector = selector("fieldSelector", &terms, &mut errors);
    terms =
        labels.requirements().iter().map(|one| label_term(one.key(), one.operator(), one.values())).collect();
    let raw = labels.raw_selector();
    terms.extend((!raw.is_empty()).then(|| LabelSelector::parse(raw).ok().map(|_| raw.to_owned())));
    let label_selector = selector("labelSelector", &terms, &mut errors);
    let attributes = Attributes {
        verb: if object.is_set() { object.verb() } else { path.verb() },
        is_resource: object.is_set(),
        namespace: object.namespace(),
        api_group: object.group(),
        resource: object.resource(),
        subresource: object.subresource(),
        name: object.name(),
        path: path.path(),
        api_version: if object.is_set() && object.version().is_empty() { "*" } else { object.version() },
        field_selector: &field_selector,
        label_selector: &label_selector,
        ..Attributes::of_user(user)
    };
    let decision = server.authorizer().decide_settled(server.cacher(), &attributes).await;
    let mut value = json!({});
    let mut status = SubjectAccessReviewStatusMut::of(&mut value);
    status.allowed().set(decision.allows());
    status.denied().set(matches!(decision, Decision::Deny(_) | Decision::FailedClosed(_)));
    match decision {
        Decision::Allow(reason) | Decision::NoOpinion(reason) | Decision::Deny(reason) => {
            status.reason().set(reason)
        }
        Decision::Failed(why) | Decision::FailedClosed(why) => errors.insert(0, why),
    }
    status.evaluation_error().set(errors.join("; "));
    value
}

/// A selector in the format of a request's query. Invalid terms are omitted, as upstream does, so it matches more.
fn selector(field: &str, terms: &[Option<String>], errors: &mut Vec<String>) -> String {
    let valid: Vec<&str> = terms.iter().flatten().map(String::as_str).collect();
    if valid.len() < terms.len() {
        let how = if valid.is_empty() { "ignored" } else { "partially ignored" };
        errors.push(format!("spec.resourceAttributes.{field} {how} due to parse error"));
    }
    valid.join(",")
}

fn field_term<'a>(key: &str, operator: &str, values: List<'a, &'a str>) -> Option<String> {
    let value = escaped(values.first().filter(|_| values.len() == 1)?);
    match operator {
        "In" => Some(format!("{key}={value}")),
        "NotIn" => Some(format!("{key}!={value}")),
        _ => None,
    }
}

fn label_term<'a>(key: &str, operator: &str, values: List<'a, &'a str>) -> Option<String> {
    let list = Vec::from_iter(values).join(",");
    match operator {
        "In" | "NotIn" if values.len() == 1 => field_term(key, operator, values),
        "In" => Some(format!("{key} in ({list})")),
        "NotIn" => Some(format!("{key} notin ({list})")),
        "Exists" => Some(key.to_owned()),
        "DoesNotExist" => Some(format!("!{key}")),
        _ => None,
    }
}

/// Escapes a value as in field selectors.
fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=")
}

/// All permissions of the caller in a namespace.
fn rules(server: &ApiServer, caller: &User, review: &Value) -> Result<Value, Status> {
    let namespace = SelfSubjectRulesReview::of(review).spec().namespace();
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }
    let RuleList { rules, errors, is_incomplete } = server.authorizer().rules_for(caller, namespace);
    let list = |about_paths: bool| -> Vec<Value> {
        rules
            .iter()
            .filter(|rule| rule.non_resource_urls.is_empty() != about_paths)
            .map(Rule::to_value)
            .collect()
    };
    let mut status = json!({
        "resourceRules": list(false),
        "nonResourceRules": list(true),
        "incomplete": is_incomplete,
    });
    if !errors.is_empty() {
        SubjectRulesReviewStatusMut::of(&mut status).evaluation_error().set(apiconfig::aggregate(&errors));
    }
    Ok(status)
}

/// Returns the user of a token.
async fn token(server: &ApiServer, review: &Value) -> Result<Value, Status> {
    let spec = TokenReview::of(review).spec();
    let token = spec.token();
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }
    let mut audiences: Vec<String> = spec.audiences().iter().map(str::to_owned).collect();
    if audiences.is_empty() {
        audiences = server.authenticator().service_accounts().audiences().to_vec();
    }
    let lookup = |plural: &str, item: &str| server.cacher().core_object(plural, item);
    let mut bearer = server.authenticator().bearer(token, &audiences, &lookup).await;
    if matches!(bearer, Bearer::Refused { may_be_early: true, .. }) && server.cacher().settle().await {
        bearer = server.authenticator().bearer(token, &audiences, &lookup).await;
    }
    Ok(match bearer {
        Bearer::User(user, audiences) => {
            let mut status = json!({"authenticated": true, "user": user_info(&user)});
            if !audiences.is_empty() {
                TokenReviewStatusMut::of(&mut status).audiences().set_json(json!(audiences));
            }
            status
        }
        Bearer::Refused { why, .. } => json!({"user": {}, "error": why}),
    })
}
