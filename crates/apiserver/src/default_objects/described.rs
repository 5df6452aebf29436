//! Objects that only describe the server: its API groups, priority classes, the range of service addresses, and the
//! settings of flow control.
//!
//! The server works without them, so they are created after it has started. Values are upstream's. Source:
//! kube-aggregator priorities, `pkg/apis/scheduling`, apiserver `pkg/apis/flowcontrol/bootstrap`.

use apimachinery::Value;
use apimachinery::kinds::Catalog;
use serde_json::json;

use crate::Config;

/// An object and the path of its collection.
pub(crate) struct Described {
    pub(crate) plural: &'static str,
    pub(crate) group: &'static str,
    pub(crate) value: Value,
}

/// Priority of a group, and the version of it that differs from 15.
const GROUP_PRIORITIES: &[(&str, i32)] = &[
    ("", 18000),
    ("apiregistration.k8s.io", 18000),
    ("apps", 17800),
    ("events.k8s.io", 17750),
    ("authentication.k8s.io", 17700),
    ("authorization.k8s.io", 17600),
    ("autoscaling", 17500),
    ("batch", 17400),
    ("certificates.k8s.io", 17300),
    ("networking.k8s.io", 17200),
    ("policy", 17100),
    ("rbac.authorization.k8s.io", 17000),
    ("storage.k8s.io", 16800),
    ("admissionregistration.k8s.io", 16700),
    ("apiextensions.k8s.io", 16700),
    ("scheduling.k8s.io", 16600),
    ("coordination.k8s.io", 16500),
    ("node.k8s.io", 16300),
    ("discovery.k8s.io", 16200),
    ("resource.k8s.io", 16200),
    ("flowcontrol.apiserver.k8s.io", 16100),
];

pub(super) fn all(config: &Config) -> Vec<Described> {
    let mut all = api_services(&config.runtime_config.restrict(Catalog::builtin()));
    all.extend(priority_classes());
    let range =
        json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": [config.service_cluster_ip_range]}});
    all.push(Described { plural: "servicecidrs", group: "networking.k8s.io", value: range });
    all.extend(priority_levels());
    all.extend(flow_schemas());
    all
}

fn api_services(served: &Catalog) -> Vec<Described> {
    let mut services = Vec::new();
    for group in served.groups() {
        let Some((_, priority)) = GROUP_PRIORITIES.iter().find(|(name, _)| *name == group.name) else {
            continue;
        };
        for (index, version) in group.versions.iter().enumerate() {
            let preferred = index + 1 < group.versions.len();
            let value = json!({
                "metadata": {
                    "name": format!("{version}.{}", group.name),
                    "labels": {"kube-aggregator.kubernetes.io/automanaged": "onstart"},
                },
                "spec": {
                    "group": group.name, "version": version, "groupPriorityMinimum": priority,
                    "versionPriority": if preferred { 30 } else { 15 },
                },
            });
            services.push(Described { plural: "apiservices", group: "apiregistration.k8s.io", value });
        }
    }
    services
}

fn priority_classes() -> impl Iterator<Item = Described> {
    let classes = [
        (
            "system-cluster-critical",
            2_000_000_000,
            "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
        ),
        (
            "system-node-critical",
            2_000_001_000,
            "Used for system critical pods that must not be moved from their current node.",
        ),
    ];
    classes.into_iter().map(|(name, value, description)| {
        let value = json!({"metadata": {"name": name}, "value": value, "description": description});
        Described { plural: "priorityclasses", group: "scheduling.k8s.io", value }
    })
}

fn flow_control(plural: &'static str, name: &str, spec: Value) -> Described {
    let annotations = json!({"apf.kubernetes.io/autoupdate-spec": "true"});
    let value = json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec});
    Described { plural, group: "flowcontrol.apiserver.k8s.io", value }
}

pub(crate) fn priority_levels() -> Vec<Described> {
    let level = |name: &str, spec: Value| flow_control("prioritylevelconfigurations", name, spec);
    // Shares, percentage that may be lent, queues, hand size.
    let queued = [
        ("global-default", 20, 50, 128, 6),
        ("leader-election", 10, 0, 16, 4),
        ("node-high", 40, 25, 64, 6),
        ("system", 30, 33, 64, 6),
        ("workload-high", 40, 50, 128, 6),
        ("workload-low", 100, 90, 128, 6),
    ];
    let queued = queued.into_iter().map(|(name, shares, lendable, queues, hand)| {
        let queuing = json!({"queues": queues, "handSize": hand, "queueLengthLimit": 50});
        let limited = json!({
            "nominalConcurrencyShares": shares, "lendablePercent": lendable,
            "limitResponse": {"type": "Queue", "queuing": queuing},
        });
        level(name, json!({"type": "Limited", "limited": limited}))
    });
    let exempt = json!({"nominalConcurrencyShares": 0, "lendablePercent": 0});
    let rejecting =
        json!({"nominalConcurrencyShares": 5, "lendablePercent": 0, "limitResponse": {"type": "Reject"}});
    let others = [
        level("exempt", json!({"type": "Exempt", "exempt": exempt})),
        level("catch-all", json!({"type": "Limited", "limited": rejecting})),
    ];
    queued.chain(others).collect()
}

pub(crate) fn flow_schemas() -> Vec<Described> {
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let user = |name: &str| json!({"kind": "User", "user": {"name": name}});
    let account = |name: &str| json!({"kind": "ServiceAccount", "serviceAccount": {"name": name, "namespace": "kube-system"}});
    let everyone = || json!([group("system:unauthenticated"), group("system:authenticated")]);
    let resources = |verbs: &[&str], group: &str, names: &[&str], cluster: bool| {
        let mut rule = json!({"verbs": verbs, "apiGroups": [group], "resources": names, "namespaces": ["*"]});
        if cluster {
            rule["clusterScope"] = json!(true);
        }
        rule
    };
    let paths = |verbs: &[&str], urls: &[&str]| json!({"verbs": verbs, "nonResourceURLs": urls});
    let everything = |subjects: Value| {
        json!([{
            "subjects": subjects, "resourceRules": [resources(&["*"], "*", &["*"], true)],
            "nonResourceRules": [paths(&["*"], &["*"])],
        }])
    };
    let leases =
        || json!([resources(&["get", "create", "update"], "coordination.k8s.io", &["leases"], false)]);
    let managers =
        || json!([user("system:kube-controller-manager"), user("system:kube-scheduler"), account("*")]);
    let probes = json!([{"subjects": everyone(), "nonResourceRules": [paths(&["get"], &["/healthz", "/readyz", "/livez"])]}]);
    let endpoints = json!([{
        "subjects": [user("system:kube-controller-manager"), account("endpoint-controller"),
                     account("endpointslicemirroring-controller")],
        "resourceRules": [resources(&["get", "create", "update"], "", &["endpoints"], false)],
    }]);
    let nodes = json!([{
        "subjects": [group("system:nodes")],
        "resourceRules": [resources(&["*"], "", &["nodes", "nodes/status"], true),
                          resources(&["*"], "coordination.k8s.io", &["leases"], false)],
    }]);
    let (by_user, by_namespace) = ("ByUser", "ByNamespace");
    let schemas = [
        ("exempt", "exempt", 1, "", everything(json!([group("system:masters")]))),
        ("probes", "exempt", 2, "", probes),
        (
            "system-leader-election",
            "leader-election",
            100,
            by_user,
            json!([{"subjects": managers(), "resourceRules": leases()}]),
        ),
        ("endpoint-controller", "workload-high", 150, by_user, endpoints),
        (
            "workload-leader-election",
            "leader-election",
            200,
            by_user,
            json!([{"subjects": [account("*")], "resourceRules": leases()}]),
        ),
        ("system-node-high", "node-high", 400, by_user, nodes),
        ("system-nodes", "system", 500, by_user, everything(json!([group("system:nodes")]))),
        (
            "kube-controller-manager",
            "workload-high",
            800,
            by_namespace,
            everything(json!([user("system:kube-controller-manager")])),
        ),
        (
            "kube-scheduler",
            "workload-high",
            800,
            by_namespace,
            everything(json!([user("system:kube-scheduler")])),
        ),
        (
            "kube-system-service-accounts",
            "workload-high",
            900,
            by_namespace,
            everything(json!([account("*")])),
        ),
        (
            "service-accounts",
            "workload-low",
            9000,
            by_user,
            everything(json!([group("system:serviceaccounts")])),
        ),
        ("global-default", "global-default", 9900, by_user, everything(everyone())),
        ("catch-all", "catch-all", 10000, by_user, everything(everyone())),
    ];
    let schemas = schemas.into_iter().map(|(name, level, precedence, distinguisher, rules)| {
        let mut spec = json!({
            "priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": rules,
        });
        if !distinguisher.is_empty() {
            spec["distinguisherMethod"] = json!({"type": distinguisher});
        }
        flow_control("flowschemas", name, spec)
    });
    schemas.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use apimachinery::{kinds, validate};

    #[test]
    fn every_object_is_one_that_the_server_accepts() {
        let all = all(&Config::default());
        assert!(all.len() > 40);
        for Described { plural, group, mut value } in all {
            let resource = kinds::find(group, "v1", plural).unwrap();
            let unknown = resource.read(&mut value).unwrap_or_else(|error| panic!("{error}: {value}"));
            assert!(unknown.is_empty(), "{unknown:?}");
            apimachinery::defaults::apply(resource, &mut value);
            assert!(validate::create(resource, &value).is_empty(), "{value}");
        }
    }
}
