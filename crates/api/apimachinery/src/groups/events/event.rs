//! Event of `events.k8s.io`: stored as the core group's Event, whose fields these rules read, but stricter.

use crate::Value;
use crate::checks::go;
use crate::groups::core::{EventStrategy as Stored, shown};
use crate::printer::{Column, Now};
use crate::strategy::{Conversion, Options, PrefixCheck, Strategy};
use crate::views::corev1::{Event, EventAt};
use crate::views::{Cursor, View};

/// Renamed members of an event: core name, events.k8s.io name.
const EVENT_MEMBERS: &[(&str, &str)] = &[
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
];

const CONVERSION: Conversion = Conversion {
    stored_as: ("", "v1"),
    to_storage: |event| rename(event, "v1", EVENT_MEMBERS.iter().map(|(core, new)| (*new, *core))),
    from_storage: |event| rename(event, "events.k8s.io/v1", EVENT_MEMBERS.iter().copied()),
};

pub(crate) struct EventStrategy;

impl<'a> Strategy<'a> for EventStrategy {
    type Object = Event<'a>;

    const OPTIONS: Options =
        Options { conversion: Some(CONVERSION), prefix_check: PrefixCheck::OnCreate, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = Stored::COLUMNS;

    fn validate(event: EventAt<'_>, old: Option<Event<'_>>) {
        crate::groups::core::event::validate(event, "reportingController");
        let series = event.series();
        if series.is_set() {
            if series.count().int() < 2 {
                series.count().invalid_as("", "should be at least 2");
            }
            if !series.last_observed_time().is_set() {
                series.last_observed_time().required("");
            }
        }
        if old.is_some() {
            return;
        }
        event.event_time().require("");
        let type_ = event.type_();
        if !matches!(type_.text(), "Normal" | "Warning") {
            type_.invalid_as("", format!("has invalid value: {}", type_.text()));
        }
        for field in [*event.first_timestamp(), *event.last_timestamp(), *event.count(), *event.source()] {
            if !field.is_empty() {
                field.invalid_as("", "needs to be unset");
            }
        }
    }

    /// Only the series may change.
    fn validate_update(event: EventAt<'_>, old: Event<'_>) {
        let changed =
            |at: &Cursor<'_>, fields| at.invalid_as(go::shown(at.json(), fields), "field is immutable");
        if event.involved_object().differs_from(old.involved_object()) {
            changed(&event.involved_object(), shown::OBJECT_REFERENCE);
        }
        event.reason().require_unchanged(old.reason());
        event.message().require_unchanged(old.message());
        if event.source().differs_from(old.source()) {
            changed(&event.source(), shown::EVENT_SOURCE);
        }
        event.first_timestamp().require_unchanged(old.first_timestamp());
        event.last_timestamp().require_unchanged(old.last_timestamp());
        event.count().require_unchanged(old.count());
        // Upstream reports this error twice.
        event.reason().require_unchanged(old.reason());
        event.type_().require_unchanged(old.type_());
        event.event_time().require_unchanged(old.event_time());
        event.action().require_unchanged(old.action());
        if event.related().is_set() != old.related().is_set() || event.related().differs_from(old.related()) {
            changed(&event.related(), shown::OBJECT_REFERENCE);
        }
        event
            .reporting_component()
            .reported_as(&event, "reportingController")
            .require_unchanged(old.reporting_component());
        event.reporting_instance().require_unchanged(old.reporting_instance());
    }

    fn cells(event: Event<'_>, now: Now) -> Vec<Value> {
        Stored::cells(event, now)
    }
}

/// Renames members in place; the order of the others stays.
fn rename<'a>(
    event: Value,
    api_version: &str,
    names: impl Iterator<Item = (&'a str, &'a str)> + Clone,
) -> Value {
    let Value::Object(event) = event else { return event };
    let renamed = event.into_iter().map(|(name, value)| match name.as_str() {
        "apiVersion" => (name, Value::from(api_version)),
        _ => match names.clone().find(|(from, _)| *from == name) {
            Some((_, to)) => (to.to_owned(), value),
            None => (name, value),
        },
    });
    Value::Object(renamed.collect())
}
