//! Lease.

use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, PrefixCheck, Strategy};
use crate::views::coordinationv1::{Lease, LeaseAt};
use crate::{Value, names};

pub(crate) struct LeaseStrategy;

impl<'a> Strategy<'a> for LeaseStrategy {
    type Object = Lease<'a>;

    const OPTIONS: Options =
        Options { has_plain_finalizers: true, prefix_check: PrefixCheck::OnCreate, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("Holder", "The identity of the holder of the lease."), AGE];

    fn validate(lease: LeaseAt<'_>, _old: Option<Lease<'_>>) {
        let spec = lease.spec();
        let (duration, strategy, preferred) =
            (spec.lease_duration_seconds(), spec.strategy(), spec.preferred_holder());
        if duration.number().is_some_and(|seconds| seconds <= 0) {
            duration.invalid("must be greater than 0");
        }
        spec.lease_transitions().not_negative();
        if strategy.is_set() {
            if strategy.text().contains('/') {
                strategy.child("strategy").format_of(strategy.text(), names::qualified_name);
            } else if strategy.text() != "OldestEmulationVersion" {
                strategy.child("strategy").unsupported_as(strategy.text(), &["OldestEmulationVersion"]);
            }
        }
        if !preferred.is_empty() && strategy.is_empty() {
            preferred.forbidden("may only be specified if `strategy` is defined");
        }
    }

    fn validate_update(_new: LeaseAt<'_>, _old: Lease<'_>) {}

    fn cells(lease: Lease<'_>, now: Now) -> Vec<Value> {
        cells![lease.metadata().name(), lease.spec().holder_identity().unwrap_or(""), now.age(lease)]
    }
}
