//! PriorityLevelConfiguration.

use super::mandatory;
use crate::Value;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{MetadataField, Status, Strategy, Subresource};
use crate::views::flowcontrolv1::{
    ExemptPriorityLevelConfigurationMut, LimitResponseAt, LimitedPriorityLevelConfigurationMut,
    PriorityLevelConfiguration, PriorityLevelConfigurationAt, QueuingConfigurationMut,
};
use crate::views::{Cursor, View};

const QUEUES_MAX: i64 = 10_000_000;
/// Of the hash from which the hand of a flow is dealt.
const HASH_BITS: u8 = 60;
/// Only `flowcontrol.apiserver.k8s.io/v1beta3` had a use for it.
const ZERO_SHARES_ANNOTATION: &str = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    |mut exempt: ExemptPriorityLevelConfigurationMut<'_>| {
        exempt.lendable_percent().set_default(0);
        exempt.nominal_concurrency_shares().set_default(0);
    },
    |mut limited: LimitedPriorityLevelConfigurationMut<'_>| {
        limited.lendable_percent().set_default(0);
        limited.nominal_concurrency_shares().set_default(30);
    },
    |mut queuing: QueuingConfigurationMut<'_>| {
        queuing.hand_size().set_default(8);
        queuing.queue_length_limit().set_default(50);
        queuing.queues().set_default(64);
    }
];

pub(crate) struct PriorityLevelConfigurationStrategy;

impl<'a> Strategy<'a> for PriorityLevelConfigurationStrategy {
    type Object = PriorityLevelConfiguration<'a>;

    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Type", "Whether requests of this level are limited."),
        column("NominalConcurrencyShares", "The level's share of the server's concurrency."),
        column("Queues", "Number of queues."),
        column("HandSize", "Number of queues that a flow may use."),
        column("QueueLengthLimit", "Requests that may wait in a queue."),
        AGE,
    ];

    fn validate(level: PriorityLevelConfigurationAt<'_>, _old: Option<PriorityLevelConfiguration<'_>>) {
        let spec = level.spec();
        let (type_, limited, exempt) = (spec.type_(), spec.limited(), spec.exempt());
        let (name, annotations) = (level.metadata().name().text(), level.metadata().annotations());
        if annotations.key(ZERO_SHARES_ANNOTATION).is_set() {
            annotations.forbidden(format!("annotation '{ZERO_SHARES_ANNOTATION}' is forbidden"));
        }
        if (name == "exempt") != (type_.text() == "Exempt") {
            type_.invalid("must be 'Exempt' if and only if `name` is 'exempt'");
        }
        match type_.text() {
            "Exempt" => {
                limited.forbid_if_set("must be nil if the type is not Limited");
                shares(&exempt.nominal_concurrency_shares(), &exempt.lendable_percent());
            }
            "Limited" => {
                exempt.forbid_if_set("must be nil if the type is Limited");
                if limited.is_set() {
                    shares(&limited.nominal_concurrency_shares(), &limited.lendable_percent());
                    let borrowed = limited.borrowing_limit_percent();
                    limit_response(limited.limit_response());
                    if borrowed.int() < 0 {
                        borrowed.invalid("if specified, must be a non-negative integer");
                    }
                } else {
                    limited.required("must not be empty when type is Limited");
                }
            }
            _ => type_.require_one_of(&["Exempt", "Limited"]),
        }
        match mandatory::priority_level_spec(name) {
            Some(_) if name == "exempt" && (type_.text() != "Exempt" || limited.is_set()) => {
                spec.invalid("spec of 'exempt' except the 'spec.exempt' field must equal the fixed value");
            }
            Some(fixed) if name != "exempt" && !spec.view().is_same(&fixed) => {
                spec.invalid(format!("spec of '{name}' must equal the fixed value"));
            }
            _ => {}
        }
    }

    fn validate_update(_new: PriorityLevelConfigurationAt<'_>, _old: PriorityLevelConfiguration<'_>) {}

    fn cells(level: PriorityLevelConfiguration<'_>, now: Now) -> Vec<Value> {
        let limited = level.spec().limited();
        let queuing = limited.limit_response().queuing().option();
        let shown = |number: Option<i64>| number.map_or(Value::from("<none>"), Value::from);
        cells![
            level.metadata().name(),
            level.spec().type_(),
            shown(limited.nominal_concurrency_shares()),
            shown(queuing.map(|queuing| queuing.queues())),
            shown(queuing.map(|queuing| queuing.hand_size())),
            shown(queuing.map(|queuing| queuing.queue_length_limit())),
            now.age(level),
        ]
    }
}

impl Subresource<'_, Status> for PriorityLevelConfigurationStrategy {
    const KEPT_METADATA: &'static [MetadataField] = super::KEPT_METADATA;

    fn validate(level: PriorityLevelConfigurationAt<'_>, _old: PriorityLevelConfiguration<'_>) {
        super::condition_types(level.status().conditions().iter().map(|condition| condition.cast()));
    }
}

fn shares(nominal: &Cursor<'_>, lendable_percent: &Cursor<'_>) {
    if nominal.int() < 0 {
        nominal.invalid("must be a non-negative integer");
    }
    lendable_percent.between(0, 100);
}

fn limit_response(response: LimitResponseAt<'_>) {
    let (type_, queuing) = (response.type_(), response.queuing());
    match type_.text() {
        "Reject" if queuing.is_set() => {
            queuing.forbidden("must be nil if limited.limitResponse.type is not Limited");
        }
        "Reject" => {}
        "Queue" if !queuing.is_set() => {
            queuing.required("must not be empty if limited.limitResponse.type is Limited");
        }
        "Queue" => {
            let (length, queues, hand) =
                (queuing.queue_length_limit(), queuing.queues(), queuing.hand_size());
            for at in [&length, &queues] {
                if at.int() <= 0 {
                    at.invalid_as(at.int(), "must be positive");
                }
            }
            if queues.int() > QUEUES_MAX {
                queues.invalid(format!("must not be greater than {QUEUES_MAX}"));
            }
            if hand.int() <= 0 {
                hand.invalid_as(hand.int(), "must be positive");
            } else if hand.int() > queues.int() {
                hand.invalid(format!("should not be greater than queues ({})", queues.int()));
            } else if (queues.int() as f64).log2() * hand.int() as f64 > f64::from(HASH_BITS) {
                hand.invalid(format!(
                    "required entropy bits of deckSize {} and handSize {} should not be greater than {HASH_BITS}",
                    queues.int(),
                    hand.int()
                ));
            }
        }
        _ => type_.require_one_of(&["Queue", "Reject"]),
    }
}
