//! Names of objects and resources, in keys and in errors.

use apimachinery::kinds::Resource;
use apimachinery::status::{GroupKind, GroupResource};

/// `namespace/name`, or `name` for cluster-scoped objects.
pub fn item(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") }
}

pub fn group_resource(resource: &Resource) -> GroupResource<'_> {
    GroupResource::new(&resource.group, &resource.plural)
}

pub fn group_kind(resource: &Resource) -> GroupKind<'_> {
    GroupKind::new(&resource.group, &resource.kind)
}
