//! DeviceTaintRule: a taint for all devices that a selector matches.

use super::{parts, slice};
use crate::checks::conditions;
use crate::groups::core::volume;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Context, MetadataField, Options, PrefixCheck, Status, Strategy, Subresource};
use crate::views::resourcev1::{DeviceTaintRule, DeviceTaintRuleAt, DeviceTaintRuleMut};
use crate::views::{Fill, View, ViewMut};
use crate::{Value, names, time};

const CONDITIONS_MAX: usize = 8;

pub(crate) struct DeviceTaintRuleStrategy;

impl<'a> Strategy<'a> for DeviceTaintRuleStrategy {
    type Object = DeviceTaintRule<'a>;

    const OPTIONS: Options = Options { prefix_check: PrefixCheck::OnCreate, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Key", "The key of the taint."),
        column("Value", "The value of the taint."),
        column("Effect", "What the taint does to claims that do not tolerate it."),
        column("TimeAdded", "The time since the taint got its effect."),
        AGE,
    ];

    fn prepare_create(mut rule: DeviceTaintRuleMut<'_>, context: &Context<'_>) {
        rule.spec().taint().time_added().set_default(time::format_s(context.now_s));
    }

    fn validate(rule: DeviceTaintRuleAt<'_>, _old: Option<DeviceTaintRule<'_>>) {
        let selector = rule.spec().device_selector();
        if selector.driver().is_set() {
            volume::driver_name(&selector.driver());
        }
        if selector.pool().is_set() {
            parts::pool_name(&selector.pool());
        }
        selector.device().format_if_set(names::dns1123_label);
        slice::taint(rule.spec().taint());
    }

    /// Tolerations count their seconds from the time at which the taint got its effect.
    fn prepare_update(mut rule: DeviceTaintRuleMut<'_>, old: DeviceTaintRule<'_>, context: &Context<'_>) {
        let (new, old) = (rule.view().spec().taint(), old.spec().taint());
        if new.effect() != old.effect() && new.time_added().unix_s() == old.time_added().unix_s() {
            rule.spec().taint().time_added().remove();
        }
        Self::prepare_create(rule, context);
    }

    fn validate_update(_new: DeviceTaintRuleAt<'_>, _old: DeviceTaintRule<'_>) {}

    fn cells(rule: DeviceTaintRule<'_>, now: Now) -> Vec<Value> {
        let taint = rule.spec().taint();
        let added = taint.time_added().json().as_str().map(|added| time::age(added, now.0));
        let name = rule.metadata().name();
        cells![name, taint.key(), taint.value(), taint.effect(), added.unwrap_or_default(), now.age(rule)]
    }
}

impl Subresource<'_, Status> for DeviceTaintRuleStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn validate(rule: DeviceTaintRuleAt<'_>, _old: DeviceTaintRule<'_>) {
        conditions::standard(rule.status().conditions());
        rule.status().conditions().max_items(CONDITIONS_MAX);
    }
}
