//! NetworkPolicy.

use serde_json::json;

use crate::checks::{ip, labels};
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, PrefixCheck, Strategy, UpdateWarnings};
use crate::views::networkingv1::{
    NetworkPolicy, NetworkPolicyAt, NetworkPolicyPeerAt, NetworkPolicyPortAt, NetworkPolicyPortMut,
    NetworkPolicySpecMut,
};
use crate::views::{View, ViewMut};
use crate::{Value, checks, selector};

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![default_policy_types, |mut port: NetworkPolicyPortMut<'_>| port
        .protocol()
        .set_default("TCP")];

pub(crate) struct NetworkPolicyStrategy;

impl<'a> Strategy<'a> for NetworkPolicyStrategy {
    type Object = NetworkPolicy<'a>;

    const OPTIONS: Options = Options {
        update_warnings: UpdateWarnings::Always,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("Pod-Selector", "The pods that this policy applies to."), AGE];

    fn validate(policy: NetworkPolicyAt<'_>, _old: Option<NetworkPolicy<'_>>) {
        let spec = policy.spec();
        labels::selector(spec.pod_selector());
        let ingress = spec.ingress().iter().map(|rule| (rule.ports(), rule.from()));
        for (ports, peers) in ingress.chain(spec.egress().iter().map(|rule| (rule.ports(), rule.to()))) {
            ports.iter().for_each(port);
            peers.iter().for_each(peer);
        }
        let types = spec.policy_types();
        if types.len() > 2 {
            return types.invalid("may not specify more than two policyTypes");
        }
        for type_ in types {
            if !matches!(type_.text(), "Ingress" | "Egress") {
                type_.unsupported(&["Ingress", "Egress"]);
            }
        }
    }

    fn validate_update(_new: NetworkPolicyAt<'_>, _old: NetworkPolicy<'_>) {}

    fn warnings(policy: NetworkPolicyAt<'_>) {
        let sources = policy.spec().ingress().iter().flat_map(|rule| rule.from());
        for peer in sources.chain(policy.spec().egress().iter().flat_map(|rule| rule.to())) {
            ip::warn_of_range(&peer.ip_block().cidr());
            peer.ip_block().except().iter().for_each(|range| ip::warn_of_range(&range));
        }
    }

    fn cells(policy: NetworkPolicy<'_>, now: Now) -> Vec<Value> {
        cells![
            policy.metadata().name(),
            selector::format(policy.spec().pod_selector().option().map(View::json)),
            now.age(policy)
        ]
    }
}

fn default_policy_types(mut spec: NetworkPolicySpecMut<'_>) {
    if spec.view().policy_types().is_empty() {
        let types =
            if spec.view().egress().is_empty() { json!(["Ingress"]) } else { json!(["Ingress", "Egress"]) };
        spec.policy_types().set_json(types);
    }
}

fn port(port: NetworkPolicyPortAt<'_>) {
    port.protocol().one_of_if_set(&["TCP", "UDP", "SCTP"]);
    let (first, end) = (port.port(), port.end_port());
    if first.is_set() {
        checks::port_number_or_name(first);
    }
    match first.json() {
        _ if !end.is_set() => {}
        Value::Null => end.invalid("may not be specified when `port` is not specified"),
        Value::String(_) => end.invalid("may not be specified when `port` is non-numeric"),
        _ => {
            if end.int() < first.int() {
                end.invalid_as(
                    if end.is_since(37) { end.int() } else { first.int() },
                    "must be greater than or equal to `port`",
                );
            }
            end.between(1, 65_535);
        }
    }
}

fn peer(peer: NetworkPolicyPeerAt<'_>) {
    let block = peer.ip_block();
    labels::selector(peer.pod_selector());
    labels::selector(peer.namespace_selector());
    if block.is_set() && block.cidr().require("") {
        ip::range(&block.cidr());
        // A range in a notation that is refused is still compared.
        if let Some(range) = ip::range_of(block.cidr().text()) {
            for except in block.except() {
                ip::range(&except);
                let is_outside = |hole: ip::Range| !range.contains(hole.first) || range.bits >= hole.bits;
                if ip::range_of(except.text()).is_some_and(is_outside) {
                    except.invalid("must be a strict subset of `cidr`");
                }
            }
        }
    }
    if peer.is_empty() {
        peer.required("must specify a peer");
    } else if peer.len() > 1 && block.is_set() {
        peer.forbidden("may not specify both ipBlock and another peer");
    }
}
