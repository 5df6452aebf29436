//! `componentstatuses`: the health of the scheduler, the controllers and the store, computed for each request.
//!
//! Upstream calls the health ports of the first two on the same machine. Here a component is healthy while one of its
//! instances, on any machine, renews its Lease.

use std::sync::Arc;

use apimachinery::status::{Outcome, Reason, Status};
use apimachinery::views::View;
use apimachinery::views::coordinationv1::Lease;
use apimachinery::{Value, kinds, meta};
use apirequest::options::ListOptions;
use apirequest::{Body, now_s};
use http::{Response, StatusCode};
use serde_json::json;
use storage::ListMeta;
use storage::object::Object;
use storage::selection::Selection;

use super::{Call, render};
use crate::ApiServer;

/// Components, and the names of Leases in `kube-system`, one of which an active instance holds.
const ELECTED: &[(&str, &[&str])] = &[
    ("controller-manager", &["binnacle-controllers", "kube-controller-manager"]),
    ("scheduler", &["kube-scheduler"]),
];

#[derive(Debug, thiserror::Error)]
#[error("no instance holds the Lease kube-system/{}", .leases.join(" or kube-system/"))]
struct NoLeader {
    leases: &'static [&'static str],
}

pub(super) async fn get(call: Call<'_>) -> Result<Response<Body>, Status> {
    let output = call.output_format(false)?;
    let all = components(call.server).await;
    let found = all.iter().find(|object| meta::of(object.value()).name() == call.name);
    // Upstream does not return 404 here.
    let object = found.ok_or_else(|| Status {
        outcome: Outcome::Failure,
        message: format!("Component not found: {}", call.name),
        reason: Reason::Unknown,
        details: None,
        continue_token: None,
        code: 500,
    })?;
    render::object(&output, StatusCode::OK, &call.resource, object)
}

pub(super) async fn list(call: Call<'_>) -> Result<Response<Body>, Status> {
    let output = call.output_format(true)?;
    let options = ListOptions::parse(call.query())?;
    let selection = Selection::parse(&call.resource, &options.label_selector, &options.field_selector)?;
    let mut items = components(call.server).await;
    items.retain(|object| selection.selects(&call.resource, object.record()));
    let records = items.iter().map(|object| object.record().clone()).collect();
    render::list(&output, &call.resource, &ListMeta::default(), records)
}

async fn components(server: &ApiServer) -> Vec<Arc<Object>> {
    let mut all: Vec<Arc<Object>> =
        ELECTED.iter().map(|(name, leases)| component(name, elected(server, leases))).collect();
    all.push(component("etcd-0", server.cacher().healthy(server.config().etcd_health_timeout).await));
    all
}

fn component(name: &str, health: Result<(), impl ToString>) -> Arc<Object> {
    let (status, message) = match health {
        Ok(()) => ("True", "ok".to_owned()),
        Err(error) => ("False", error.to_string()),
    };
    let conditions = json!([{"type": "Healthy", "status": status, "message": message}]);
    Arc::new(Object::unsaved(json!({"metadata": {"name": name}, "conditions": conditions}), 0))
}

fn elected(server: &ApiServer, leases: &'static [&'static str]) -> Result<(), NoLeader> {
    let is_held = |name: &&str| {
        let resource = kinds::find("coordination.k8s.io", "v1", "leases");
        let lease =
            resource.and_then(|resource| server.cacher().cached(resource, &format!("kube-system/{name}")));
        lease.is_some_and(|lease| is_current(lease.value(), now_s()))
    };
    if leases.iter().any(is_held) {
        return Ok(());
    }
    Err(NoLeader { leases })
}

/// Whether the holder of a Lease has renewed it in time.
fn is_current(lease: &Value, now_s: i64) -> bool {
    let spec = Lease::of(lease).spec();
    let duration_s = spec.lease_duration_seconds().unwrap_or(0);
    let renewed_s = spec.renew_time().unix_us().map(|us| us / 1_000_000);
    spec.holder_identity().is_some_and(|holder| !holder.is_empty())
        && renewed_s.is_some_and(|renewed_s| renewed_s.saturating_add(duration_s) >= now_s)
}
