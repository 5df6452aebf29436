//! Finds the slices of a Service, and turns what is to become of them into requests.

use apimachinery::views::discoveryv1::{EndpointSlice, EndpointSliceMut};
use apimachinery::{Value, meta};
use reconciler::SERVICE_NAME;
use reconciler::object::object_meta_mut;
use reconciler::prelude::*;
use serde_json::json;

const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

#[derive(Default)]
pub(super) struct Writes<'a> {
    pub(super) new: Vec<Value>,
    pub(super) changed: Vec<Value>,
    pub(super) obsolete: Vec<EndpointSlice<'a>>,
}

impl Writes<'_> {
    /// A new slice takes the place of an obsolete one of its IP family, which saves a request.
    pub(super) fn into_actions(
        mut self,
        may_create: bool,
        may_replace: impl Fn(EndpointSlice<'_>) -> bool,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        for new in self.new {
            let family = EndpointSlice::of(&new).address_type();
            match self.obsolete.iter().position(|old| old.address_type() == family && may_replace(*old)) {
                Some(position) => {
                    let old = self.obsolete.remove(position);
                    if !has_same_content(old, EndpointSlice::of(&new)) {
                        self.changed.push(in_place_of(old, new));
                    }
                }
                None if may_create => actions.push(Action::create(Kind::EndpointSlice, new)),
                None => {}
            }
        }
        actions.extend(self.changed.into_iter().map(|slice| Action::update(Kind::EndpointSlice, slice)));
        actions.extend(self.obsolete.into_iter().filter(|slice| !slice.is_terminating()).map(Action::delete));
        actions
    }
}

fn has_same_content(old: EndpointSlice<'_>, new: EndpointSlice<'_>) -> bool {
    old.endpoints().is_same(new.endpoints())
        && old.ports().is_same(new.ports())
        && old.object_meta().labels().is_same(new.object_meta().labels())
}

/// The Services that a changed slice named and names.
pub(super) fn services_named(change: &Change<'_>, keys: &mut Vec<Key>) {
    let names = change.versions().filter_map(|slice| meta::of(slice).label(SERVICE_NAME));
    keys.extend(names.map(|name| Key::new(change.meta().namespace(), name)));
}

pub(super) fn known_slices<'a>(cache: &'a Cache, service: &Key, manager: &str) -> Vec<EndpointSlice<'a>> {
    cache.slices_of(service).filter(|slice| slice.meta().label(MANAGED_BY) == Some(manager)).collect()
}

pub(super) fn labels(service: &str, manager: &str, mut inherited: Value) -> Value {
    inherited[SERVICE_NAME] = json!(service);
    inherited[MANAGED_BY] = json!(manager);
    inherited
}

pub(super) fn new_slice<'a>(
    owner: impl Object<'a>,
    labels: &Value,
    family: &str,
    ports: Vec<Value>,
    endpoints: Value,
) -> Value {
    let mut slice = owner.new_dependent(Kind::EndpointSlice, "");
    object_meta_mut(&mut slice).generate_name().set(format!("{}-", owner.meta().name()));
    object_meta_mut(&mut slice).labels().set_json(labels.clone());
    EndpointSliceMut::of(&mut slice).address_type().set(family);
    EndpointSliceMut::of(&mut slice).endpoints().set_json(endpoints);
    EndpointSliceMut::of(&mut slice).ports().set_json(Value::Array(ports));
    slice
}

/// `new` as an update that replaces all of `old`.
pub(super) fn in_place_of(old: EndpointSlice<'_>, mut new: Value) -> Value {
    let old = old.meta();
    meta::of_mut(&mut new)
        .set_name(old.name())
        .set_uid(old.uid())
        .set_resource_version(old.resource_version());
    new
}
