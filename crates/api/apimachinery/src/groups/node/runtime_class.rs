//! RuntimeClass.

use std::collections::BTreeSet;

use crate::checks::labels;
use crate::groups::core::pod::placement;
use crate::groups::core::pod::warnings::deprecated_label;
use crate::groups::core::resources;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, Strategy, UpdateWarnings};
use crate::views::nodev1::{RuntimeClass, RuntimeClassAt};
use crate::{Value, names};

pub(crate) struct RuntimeClassStrategy;

impl<'a> Strategy<'a> for RuntimeClassStrategy {
    type Object = RuntimeClass<'a>;

    const OPTIONS: Options = Options {
        has_plain_finalizers: true,
        update_warnings: UpdateWarnings::Always,
        configures_admission: true,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("Handler", "The configuration of the container runtime that is used."), AGE];

    fn validate(class: RuntimeClassAt<'_>, _old: Option<RuntimeClass<'_>>) {
        class.handler().require_format(names::dns1123_label);
        let overhead = class.overhead();
        resources::overhead(&overhead, overhead.pod_fixed());
        let scheduling = class.scheduling();
        labels::labels(scheduling.node_selector());
        let tolerations = scheduling.tolerations();
        placement::tolerations(tolerations);
        let mut seen = BTreeSet::new();
        for toleration in tolerations {
            let view = toleration.view();
            if !seen.insert([view.key(), view.operator(), view.value(), view.effect()]) {
                toleration.duplicate();
            }
        }
    }

    fn validate_update(class: RuntimeClassAt<'_>, old: RuntimeClass<'_>) {
        class.handler().require_unchanged_generated_since(37, old.handler());
    }

    fn warnings(class: RuntimeClassAt<'_>) {
        let selector = class.scheduling().node_selector();
        selector.view().keys().filter_map(deprecated_label).for_each(|why| selector.warn(why));
    }

    fn cells(class: RuntimeClass<'_>, now: Now) -> Vec<Value> {
        cells![class.metadata().name(), class.handler(), now.age(class)]
    }
}
