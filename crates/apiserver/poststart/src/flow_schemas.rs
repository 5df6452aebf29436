//! The controller of API Priority and Fairness: lends seats between levels, and sets the FlowSchemas' condition
//! `Dangling`.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::patch::apply::apply;
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::flowcontrolv1::FlowSchema;
use apimachinery::{Value, kinds, meta, time};
use apirequest::{User, now_s};
use flowcontrol::Levels;
use registry::{Part, Registry, Source, Write};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Source: apf_controller.go `borrowingAdjustmentPeriod`.
const PERIOD: Duration = Duration::from_secs(10);

/// Runs until the server stops.
pub async fn run(registry: Arc<Registry>, levels: Arc<Levels>, shutdown: CancellationToken) {
    let mut interval = tokio::time::interval(PERIOD);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = interval.tick() => levels.rebalance(),
            () = levels.changed.notified() => {
                if let Err(error) = write_conditions(&registry, &levels).await {
                    warn!(%error, "failed to update the FlowSchema status");
                }
            }
        }
    }
}

/// Runs before the server reports that it has created its system objects.
pub async fn write_initial_conditions(registry: &Registry, levels: &Levels) {
    registry.cacher().settle().await;
    if let Err(error) = write_conditions(registry, levels).await {
        warn!(%error, "failed to update the FlowSchema status");
    }
}

/// `None` if the condition is already correct.
fn condition(schema: &Value, levels: &Levels) -> Option<Value> {
    let schema = FlowSchema::of(schema);
    let level = schema.spec().priority_level_configuration().name();
    let references =
        format!("This FlowSchema references the PriorityLevelConfiguration object named \"{level}\"");
    let (status, reason, message) = match levels.has_level(level) {
        true => ("False", "Found", format!("{references} and it exists")),
        false => ("True", "NotFound", format!("{references} but there is no such object")),
    };
    let mut conditions = schema.status().conditions().iter();
    let is_known = conditions
        .any(|old| (old.type_(), old.status(), old.message()) == ("Dangling", status, message.as_str()));
    (!is_known).then(|| {
        json!({
            "type": "Dangling", "status": status, "lastTransitionTime": time::format_s(now_s()),
            "reason": reason, "message": message,
        })
    })
}

async fn write_conditions(registry: &Registry, levels: &Levels) -> Result<(), Status> {
    let resource = kinds::find("flowcontrol.apiserver.k8s.io", "v1", "flowschemas");
    let resource = resource.ok_or_else(Status::no_such_resource)?;
    let caller = User::server();
    let manager = "api-priority-and-fairness-config-consumer-v1".to_owned();
    let write = Write { manager, applies: true, ..Write::by_server(&caller, resource, "", "status") };
    let api_version = resource.api_version();
    let schemas = registry.cacher().kind(resource)?.objects();
    for schema in schemas.values().filter(|schema| condition(schema.value(), levels).is_some()) {
        let name = meta::of(schema.value()).name();
        let mut edit = |current: &Value| {
            let Some(condition) = condition(current, levels) else { return Ok(current.clone()) };
            let config = json!({
                "apiVersion": api_version, "kind": &*resource.kind, "metadata": {"name": name},
                "status": {"conditions": [condition]},
            });
            apply(write.ownership(&api_version), current, &config, true).map_err(|error| error.to_status())
        };
        match registry.update(&write, name, Part::Status, Source::Patch, &mut edit).await {
            // Another client has changed the schema first.
            Err(status) if !matches!(status.code, 404 | 409) => return Err(status),
            _ => {}
        }
    }
    Ok(())
}
