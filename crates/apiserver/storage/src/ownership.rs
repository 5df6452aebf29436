//! Describes a write to the computation of `metadata.managedFields` (apimachinery).

use apimachinery::kinds::Resource;
use apimachinery::patch::apply;
use apimachinery::rest::{self, Part};
use apirequest::now_s;

/// The field manager of the server's own writes.
pub const SERVER_MANAGER: &str = "kube-apiserver";

pub fn of_write<'a>(
    resource: &'a Resource,
    api_version: &'a str,
    subresource: &'a str,
    manager: &'a str,
) -> apply::Write<'a> {
    let part = match subresource {
        "status" => Part::Status,
        "approval" => Part::Approval,
        "finalize" => Part::Finalize,
        "ephemeralcontainers" => Part::EphemeralContainers,
        "resize" => Part::Resize,
        _ => Part::Main,
    };
    apply::Write {
        schema: resource.schema(),
        custom: resource.custom.as_ref().map(|custom| custom.schema()),
        type_name: resource.type_name,
        api_version,
        kind: &resource.kind,
        subresource,
        manager,
        ignored: rest::reset_fields(resource, part),
        now_s: now_s(),
    }
}
