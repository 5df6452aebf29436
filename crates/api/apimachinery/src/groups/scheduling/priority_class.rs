//! PriorityClass.

use crate::Value;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, boolean, cells, column, integer};
use crate::strategy::{Generation, Options, PrefixCheck, Strategy};
use crate::views::schedulingv1::{PriorityClass, PriorityClassAt, PriorityClassMut};

/// Priority classes of the system with their values
const SYSTEM_CLASSES: [(&str, i64); 2] =
    [("system-node-critical", 2_000_001_000), ("system-cluster-critical", 2_000_000_000)];
/// Highest priority of classes that users create.
const USER_PRIORITY_MAX: i64 = 1_000_000_000;

pub(super) const DEFAULTS: &[Defaulter] = defaulters![|mut class: PriorityClassMut<'_>| class
    .preemption_policy()
    .set_default("PreemptLowerPriority")];

pub(crate) struct PriorityClassStrategy;

impl<'a> Strategy<'a> for PriorityClassStrategy {
    type Object = PriorityClass<'a>;

    const OPTIONS: Options = Options {
        deletion_refusal: |name| {
            let is_system = SYSTEM_CLASSES.iter().any(|(known, _)| *known == name);
            is_system.then_some("this is a system priority class and cannot be deleted")
        },
        generation: Generation::AlwaysOne,
        configures_admission: true,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        integer("Value", "The priority that pods of this class get."),
        boolean("Global-Default", "Whether pods without a class get this one."),
        AGE,
        column("PreemptionPolicy", "Whether pods of this class may preempt others."),
    ];

    fn validate(class: PriorityClassAt<'_>, old: Option<PriorityClass<'_>>) {
        // What these rules read cannot change, except for `globalDefault`, which upstream lets an update set.
        if old.is_some() {
            return;
        }
        let metadata = class.metadata();
        let (name, value, default) = (metadata.name(), class.value(), class.global_default());
        if name.text().starts_with("system-") {
            let known = SYSTEM_CLASSES.iter().find(|(known, _)| *known == name.text());
            let wrong = match known {
                None => Some(format!("{} is not a known system priority class", name.text())),
                Some((_, expected)) if *expected != value.int() => {
                    Some(format!("value of {} PriorityClass must be {expected}", name.text()))
                }
                Some(_) if default.is_true() => {
                    Some(format!("globalDefault of {} PriorityClass must be false", name.text()))
                }
                Some(_) => None,
            };
            if let Some(why) = wrong {
                name.forbidden(format!(
                "priority class names with 'system-' prefix are reserved for system use only. error: {why}"
            ));
            }
        } else if value.int() > USER_PRIORITY_MAX {
            value.forbidden(format!(
                "maximum allowed value of a user defined priority is {USER_PRIORITY_MAX}"
            ));
        }
        class.preemption_policy().require_one_of(&["PreemptLowerPriority", "Never"]);
    }

    fn validate_update(class: PriorityClassAt<'_>, old: PriorityClass<'_>) {
        if class.value().differs_from(old.value()) {
            class.value().forbidden("may not be changed in an update.");
        }
        class.preemption_policy().require_unchanged(old.preemption_policy());
    }

    fn cells(class: PriorityClass<'_>, now: Now) -> Vec<Value> {
        cells![
            class.metadata().name(),
            class.value(),
            class.global_default(),
            now.age(class),
            class.preemption_policy().unwrap_or("")
        ]
    }
}
