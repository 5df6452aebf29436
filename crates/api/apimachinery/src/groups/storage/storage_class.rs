//! StorageClass.

use std::collections::{BTreeMap, BTreeSet};

use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod::warnings::deprecated_label;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, Strategy, UpdateWarnings};
use crate::views::corev1::TopologySelectorTermAt;
use crate::views::storagev1::{StorageClass, StorageClassAt, StorageClassMut};
use crate::views::{Cursor, TextMapAt};
use crate::{Value, names, printer};

pub(super) const DEFAULTS: &[Defaulter] = defaulters![|mut class: StorageClassMut<'_>| {
    class.reclaim_policy().set_default("Delete");
    class.volume_binding_mode().set_default("Immediate");
}];

pub(crate) struct StorageClassStrategy;

impl<'a> Strategy<'a> for StorageClassStrategy {
    type Object = StorageClass<'a>;

    const OPTIONS: Options = Options {
        update_warnings: UpdateWarnings::Always,
        configures_admission: true,
        returns_deleted_object: true,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Provisioner", "The type of the provisioner."),
        column("ReclaimPolicy", "The reclaim policy of volumes of this class."),
        column("VolumeBindingMode", "When volumes of this class are provisioned and bound."),
        column("AllowVolumeExpansion", "Whether volumes can be expanded."),
        AGE,
    ];

    fn validate(class: StorageClassAt<'_>, _old: Option<StorageClass<'_>>) {
        provisioner(&class.provisioner());
        parameters(class.parameters());
        class.reclaim_policy().one_of(&["Delete", "Retain"]);
        class.volume_binding_mode().one_of_even_empty(&["Immediate", "WaitForFirstConsumer"]);
        // Upstream takes an empty term for a repetition.
        let mut seen = BTreeSet::from([BTreeMap::new()]);
        for term in class.allowed_topologies() {
            if !seen.insert(topology_term(term)) {
                term.match_label_expressions().duplicate_as("");
            }
        }
    }

    fn validate_update(class: StorageClassAt<'_>, old: StorageClass<'_>) {
        class.parameters().require_unchanged(old.parameters());
        class.provisioner().require_unchanged(old.provisioner());
        class.reclaim_policy().require_unchanged(old.reclaim_policy());
        class.volume_binding_mode().require_unchanged_generated_since(37, old.volume_binding_mode());
    }

    fn warnings(class: StorageClassAt<'_>) {
        for expression in class.allowed_topologies().iter().flat_map(|term| term.match_label_expressions()) {
            if let Some(why) = deprecated_label(expression.key().text()) {
                expression.key().warn(why);
            }
        }
    }

    fn cells(class: StorageClass<'_>, now: Now) -> Vec<Value> {
        let annotations = [
            "storageclass.kubernetes.io/is-default-class",
            "storageclass.beta.kubernetes.io/is-default-class",
        ];
        let is_default = annotations.into_iter().any(|key| class.metadata().annotation(key) == Some("true"));
        cells![
            format!("{}{}", class.metadata().name(), if is_default { " (default)" } else { "" }),
            class.provisioner(),
            printer::or(class.reclaim_policy(), "Delete"),
            printer::or(class.volume_binding_mode(), "Immediate"),
            class.allow_volume_expansion() == Some(true),
            now.age(class),
        ]
    }
}

pub(super) const PARAMETERS_SIZE_BYTES_MAX: usize = 256 * 1024;

pub(super) fn provisioner(name: &Cursor<'_>) {
    if name.require("") {
        name.format_of(&name.text().to_lowercase(), names::qualified_name);
    }
}

pub(super) fn parameters(parameters: TextMapAt<'_>) {
    let members = || parameters.view().iter();
    if parameters.len() > 512 {
        return parameters.too_long(512);
    }
    if members().any(|(name, _)| name.is_empty()) {
        parameters.invalid_as("", "field can not be empty.");
    }
    let size_bytes: usize = members().map(|(name, value)| name.len() + value.len()).sum();
    if size_bytes > PARAMETERS_SIZE_BYTES_MAX {
        parameters.too_long(PARAMETERS_SIZE_BYTES_MAX);
    }
}

/// Topology labels to which a storage class restricts its volumes. Returns the values of the term.
fn topology_term(term: TopologySelectorTermAt<'_>) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut asked = BTreeMap::new();
    for expression in term.match_label_expressions() {
        let (key, values) = (expression.key(), expression.values());
        let mut seen = BTreeSet::new();
        values.require("");
        values.iter().filter(|value| !seen.insert(value.text())).for_each(|value| value.duplicate());
        key.format_even_empty(names::qualified_name);
        if asked.insert(key.text(), seen).is_some() {
            key.duplicate();
        }
    }
    asked
}
