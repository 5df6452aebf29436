//! Event in the core group, which is also the stored form of `events.k8s.io`.

use crate::printer::{Column, NAME, Now, cells, column, wide};
use crate::strategy::{Options, PrefixCheck, Strategy};
use crate::views::corev1::{Event, EventAt};
use crate::views::{Cursor, View};
use crate::{Value, names, printer, time, views};

pub(crate) struct EventStrategy;

impl<'a> Strategy<'a> for EventStrategy {
    type Object = Event<'a>;

    /// Events are named after their objects, whose names may be any segment of a path.
    const OPTIONS: Options = Options {
        name_format: names::path_segment,
        has_plain_finalizers: true,
        expires: true,
        cannot_own: true,
        prefix_check: PrefixCheck::Never,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        column("Last Seen", "The time at which the most recent occurrence of this event was recorded."),
        column("Type", "Type of this event (Normal, Warning), new types could be added in the future"),
        column("Reason", "Why the event happened, for machines."),
        column("Object", "The object that this event is about."),
        wide("Subobject", "The part of the object that this event is about."),
        wide("Source", "The component reporting this event."),
        column("Message", "A human-readable description of the status of this operation."),
        wide("First Seen", "The time at which the event was first recorded."),
        wide("Count", "The number of times this event has occurred."),
        Column { priority: 1, ..NAME },
    ];

    fn validate(event: EventAt<'_>, _old: Option<Event<'_>>) {
        validate(event, "reportingComponent");
    }

    fn validate_update(_new: EventAt<'_>, _old: Event<'_>) {}

    fn cells(event: Event<'_>, now: Now) -> Vec<Value> {
        let age = |time: views::Time<'_>| (!time.text().is_empty()).then(|| time::age(time.text(), now.0));
        let unknown = || "<unknown>".to_owned();
        let first = age(event.first_timestamp()).or_else(|| age(event.event_time())).unwrap_or_else(unknown);
        let (last, count) = match event.series().option() {
            Some(series) => (age(series.last_observed_time()).unwrap_or_else(unknown), series.count()),
            None => (age(event.last_timestamp()).unwrap_or_else(|| first.clone()), event.count().max(1)),
        };
        let involved = event.involved_object();
        let object = match involved.name() {
            "" => involved.kind().to_lowercase(),
            name => format!("{}/{name}", involved.kind().to_lowercase()),
        };
        let component = printer::or(event.source().component(), event.reporting_component());
        let source = match printer::or(event.source().host(), event.reporting_instance()) {
            "" => component.to_owned(),
            host => format!("{component}, {host}"),
        };
        let (message, name) = (event.message().trim(), event.metadata().name());
        cells![
            last,
            event.type_(),
            event.reason(),
            object,
            involved.field_path(),
            source,
            message,
            first,
            count,
            name
        ]
    }
}

/// The rules of both groups. `component_field` is the group's name for `reportingComponent`.
pub(crate) fn validate(event: EventAt<'_>, component_field: &str) {
    let involved = event.involved_object();
    let metadata = event.metadata();
    let (own, about) = (metadata.namespace().text(), involved.namespace());
    let time = event.event_time();
    let fits = match (about.text(), time.is_set()) {
        ("", false) => matches!(own, "" | "default"),
        ("", true) => matches!(own, "default" | "kube-system"),
        (about, false) => about == own,
        (_, true) => true,
    };
    if !fits {
        about.invalid_as(about.text(), "does not match event.namespace");
    }
    if time.is_set() {
        let controller = event.reporting_component().reported_as(&event, component_field);
        controller.require("");
        controller.format_even_empty(names::qualified_name);
        for field in [event.reporting_instance(), event.action(), event.reason()] {
            field.require("");
            max_characters(&field, 128);
        }
        max_characters(&event.message(), 1024);
    }
}

fn max_characters(at: &Cursor<'_>, length_max: usize) {
    if at.len() > length_max {
        at.invalid_as("", format!("can have at most {length_max} characters"));
    }
}
