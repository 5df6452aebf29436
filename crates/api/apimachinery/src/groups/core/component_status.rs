//! ComponentStatus: computed when it is read, so nothing is validated.

use crate::Value;
use crate::printer::{Column, NAME, Now, cells, column};
use crate::strategy::{Options, Strategy};
use crate::views::corev1::{ComponentConditionType, ComponentStatus, ComponentStatusAt, ConditionStatus};

pub(crate) struct ComponentStatusStrategy;

impl<'a> Strategy<'a> for ComponentStatusStrategy {
    type Object = ComponentStatus<'a>;

    const OPTIONS: Options = Options {
        deprecation_warning: Some("v1 ComponentStatus is deprecated in v1.19+"),
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Status", "Status of the component conditions"),
        column("Message", "Message of the component conditions"),
        column("Error", "Error of the component conditions"),
    ];

    fn validate(_new: ComponentStatusAt<'_>, _old: Option<ComponentStatus<'_>>) {}
    fn validate_update(_new: ComponentStatusAt<'_>, _old: ComponentStatus<'_>) {}

    fn cells(component: ComponentStatus<'_>, _now: Now) -> Vec<Value> {
        let name = component.metadata().name();
        let Some(healthy) = component
            .conditions()
            .iter()
            .find(|condition| condition.type_enum() == ComponentConditionType::Healthy)
        else {
            return cells![name, "Unknown", "", ""];
        };
        let status = if healthy.status_enum() == ConditionStatus::True { "Healthy" } else { "Unhealthy" };
        cells![name, status, healthy.message(), healthy.error()]
    }
}
