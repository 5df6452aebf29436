//! Server-side apply of a Scale, which is a part of an object and has a type of its own.
//!
//! The managed fields of the Scale name the managers of the object's replicas. After an apply they are written back
//! into those of the object, of which only the replicas can change.
//! Source: apimachinery `pkg/util/managedfields/scalehandler.go`. Not here: reading and writing the replicas.

use serde_json::json;

use super::managers::{Manager, Managers, Owned};
use super::path::Step;
use super::set::FieldSet;
use super::{ApplyError, Versions, Write, apply};
use crate::{Value, meta};

/// The Scale after applying `config`, and the text of the object's new `managedFields`.
/// `path` leads to the object's replicas,
/// `write` speaks of the Scale.
pub fn apply_scale(
    write: Write<'_>,
    object: &Value,
    path: &[String],
    scale: Value,
    config: &Value,
    force: bool,
) -> Result<(Value, Value), ApplyError> {
    apply_scale_across(write, Versions::default(), object, path, scale, config, force)
}

/// Whether any manager owns the replicas, which are at `path` in the object's version.
pub fn replicas_are_owned(versions: Versions<'_>, object: &Value, path: &[String]) -> bool {
    let here: Vec<Step> = path.iter().cloned().map(Step::Field).collect();
    let owns = |owned: &Owned| {
        owned.fields.set().has(versions.replicas_path(&owned.api_version).as_ref().unwrap_or(&here))
    };
    Managers::read(object).is_some_and(|managers| managers.entries.values().any(owns))
}

/// Like `apply_scale`, for an object whose versions may have the replicas at different paths.
pub fn apply_scale_across(
    write: Write<'_>,
    versions: Versions<'_>,
    object: &Value,
    path: &[String],
    mut scale: Value,
    config: &Value,
    force: bool,
) -> Result<(Value, Value), ApplyError> {
    let steps = |names: &mut dyn Iterator<Item = String>| names.map(Step::Field).collect::<Vec<_>>();
    let here = steps(&mut path.iter().cloned());
    let there = steps(&mut ["spec", "replicas"].iter().map(|name| (*name).to_owned()));
    let path_of = |owned: &Owned| versions.replicas_path(&owned.api_version).unwrap_or_else(|| here.clone());
    let only = |path: &[Step]| {
        let mut set = FieldSet::default();
        set.insert(path);
        set
    };
    // An update is known by the version in which it was made, which is another one for the Scale.
    let shown = |manager: &Manager| {
        Manager::new(&manager.name, manager.applies, write.api_version, &manager.subresource)
    };
    let mut managers = Managers::read(object).unwrap_or_default();
    let mut owners = Managers::default();
    for (manager, owned) in
        managers.entries.iter().filter(|(_, owned)| owned.fields.set().has(&path_of(owned)))
    {
        let owned = Owned {
            fields: only(&there).into(),
            api_version: write.api_version.to_owned(),
            time: owned.time.clone(),
        };
        owners.entries.insert(shown(manager), owned);
    }
    owners.write(&mut scale);
    let scale = apply(write, &scale, config, force)?;

    let mut owners = Managers::read(&scale).unwrap_or_default();
    owners.entries.retain(|_, owned| owned.fields.set().has(&there));
    for (manager, owned) in &mut managers.entries {
        let path = path_of(owned);
        if owners.entries.remove(&shown(manager)).is_none() && owned.fields.set().has(&path) {
            owned.fields = owned.fields.set().difference(&only(&path)).into();
        }
    }
    managers.drop_empty();
    let api_version = meta::of(object).api_version();
    for manager in owners.entries.into_keys() {
        let manager = Manager::new(&manager.name, manager.applies, api_version, &manager.subresource);
        let owned = Owned { fields: only(&here).into(), api_version: api_version.to_owned(), time: None };
        managers.entries.insert(manager, owned);
    }
    let mut holder = json!({});
    managers.write(&mut holder);
    Ok((scale, holder["metadata"]["managedFields"].take()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managed_fields::unfold;
    use crate::schema::Schema;

    #[test]
    fn the_replicas_change_hands_and_nothing_else() {
        let write = |manager: &'static str| Write {
            schema: Schema::builtin(),
            custom: None,
            type_name: "autoscaling.v1.Scale",
            api_version: "autoscaling/v1",
            kind: "Scale",
            subresource: "scale",
            manager,
            ignored: &[],
            now_s: 1,
        };
        let path = ["spec".to_owned(), "replicas".to_owned()];
        let mut object = json!({"apiVersion": "apps/v1", "metadata": {"managedFields": [{
            "manager": "kubectl", "operation": "Update", "apiVersion": "apps/v1", "fieldsType": "FieldsV1",
            "fieldsV1": {"f:spec": {"f:paused": {}, "f:replicas": {}}},
        }]}});
        let mut apply = |manager, replicas: i64, force| {
            let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "a"},
                "spec": {"replicas": 3}});
            let mut config = scale.clone();
            config["spec"]["replicas"] = json!(replicas);
            let (scale, fields) = apply_scale(write(manager), &object, &path, scale, &config, force)?;
            object["metadata"]["managedFields"] = fields;
            unfold(&mut object);
            let owners = object["metadata"]["managedFields"].as_array().unwrap().iter();
            let owners: Vec<String> =
                owners.map(|entry| format!("{} {}", entry["manager"], entry["fieldsV1"]["f:spec"])).collect();
            Ok::<_, ApplyError>((scale["spec"]["replicas"].clone(), owners.join("; ")))
        };
        let refused = apply("hpa", 5, false).unwrap_err();
        assert!(
            refused.to_string().contains("\"kubectl\" using autoscaling/v1: .spec.replicas"),
            "{refused}"
        );
        let (replicas, owners) = apply("hpa", 5, true).unwrap();
        assert_eq!(replicas, 5);
        assert_eq!(owners, "\"hpa\" {\"f:replicas\":{}}; \"kubectl\" {\"f:paused\":{}}");
        // The same value is owned together.
        let (_, owners) = apply("two", 3, false).unwrap();
        assert!(owners.contains("\"two\"") && owners.contains("\"hpa\""), "{owners}");
    }
}
