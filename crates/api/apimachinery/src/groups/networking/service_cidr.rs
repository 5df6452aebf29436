//! ServiceCIDR: a range of cluster IP addresses.

use serde_json::json;

use crate::checks::ip;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{MetadataField, Options, PrefixCheck, Status, Strategy, Subresource};
use crate::views::ViewMut;
use crate::views::networkingv1::{ServiceCIDR, ServiceCIDRAt, ServiceCIDRStatusMut};
use crate::{Value, printer};

pub(crate) struct ServiceCIDRStrategy;

impl<'a> Strategy<'a> for ServiceCIDRStrategy {
    type Object = ServiceCIDR<'a>;

    const OPTIONS: Options = Options { prefix_check: PrefixCheck::OnCreate, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("CIDRs", "The ranges from which Services get their cluster IPs."), AGE];

    fn initial_status(range: ServiceCIDR<'_>, status: &mut Value) {
        if range.metadata().name() == "kubernetes" {
            ServiceCIDRStatusMut::of(status).conditions().push(json!({
            "type": "Ready", "status": "True", "lastTransitionTime": range.metadata().field("creationTimestamp"),
            "reason": "", "message": "Kubernetes default Service CIDR is ready",
        }));
        }
    }

    fn validate(range: ServiceCIDRAt<'_>, old: Option<ServiceCIDR<'_>>) {
        let spec = range.spec();
        let ranges = spec.cidrs();
        if old.is_some_and(|old| !adds_second(range.view(), old)) {
            return;
        }
        ranges.require("at least one CIDR required");
        if ranges.len() > 2 {
            return ranges.invalid_as(spec.json().clone(), "may only hold up to 2 values");
        }
        for text in ranges {
            let canonical = ip::strict_range(&text).map(|range| format!("{}/{}", range.first, range.bits));
            if let Some(canonical) = canonical.filter(|canonical| canonical != text.text()) {
                text.invalid(format!("must be in canonical form ({canonical:?})"));
            }
        }
        let found: Vec<_> =
            ranges.texts().filter_map(ip::range_of).map(|range| range.first.to_canonical()).collect();
        if !ip::one_of_each_family(&found) {
            let why =
                "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
            ranges.invalid(why);
        }
    }

    fn validate_update(range: ServiceCIDRAt<'_>, old: ServiceCIDR<'_>) {
        let (ranges, known) = (range.spec().cidrs(), old.spec().cidrs());
        if ranges.len() != known.len() && !adds_second(range.view(), old) {
            return ranges.require_unchanged(known);
        }
        for (text, known) in ranges.iter().zip(known) {
            text.require_unchanged(known);
        }
    }

    fn cells(range: ServiceCIDR<'_>, now: Now) -> Vec<Value> {
        cells![range.metadata().name(), printer::join(range.spec().cidrs(), ","), now.age(range)]
    }
}

/// The only change that is allowed: the cluster becomes dual-stack.
fn adds_second(new: ServiceCIDR<'_>, old: ServiceCIDR<'_>) -> bool {
    (old.spec().cidrs().len(), new.spec().cidrs().len()) == (1, 2)
}

impl Subresource<'_, Status> for ServiceCIDRStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    /// Upstream validates only the metadata.
    fn validate(_new: ServiceCIDRAt<'_>, _old: ServiceCIDR<'_>) {}
}
