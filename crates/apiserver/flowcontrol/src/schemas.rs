//! Parses FlowSchemas and PriorityLevelConfigurations, and matches requests against schemas.
//!
//! The first matching schema by precedence, then by name, is used. `exempt` and `catch-all` always exist. Source:
//! apiserver util/flowcontrol/rule.go, apf_controller.go.
//! Not here: the levels.

use apimachinery::Value;
use apimachinery::views::flowcontrolv1::{
    self, FlowDistinguisherMethodType, FlowSchema, LimitResponseType, PriorityLevelConfiguration,
    PriorityLevelEnablement, ResourcePolicyRule, SubjectKind,
};
use apimachinery::views::{List, View};
use apirequest::{RequestInfo, User, user};
use sha2::{Digest, Sha256};

use crate::queues::Queuing;

const ALL: &str = "*";
const PRECEDENCE_DEFAULT: i64 = 1_000;

#[derive(Debug, Clone)]
pub(crate) struct Schema {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) level: String,
    precedence: i64,
    distinguisher: Distinguisher,
    rules: Vec<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Distinguisher {
    Nothing,
    User,
    Namespace,
}

#[derive(Debug, Clone)]
struct Rule {
    subjects: Vec<Subject>,
    resources: Vec<ResourceRule>,
    paths: Vec<(Vec<String>, Vec<String>)>,
}

#[derive(Debug, Clone)]
enum Subject {
    User(String),
    Group(String),
    ServiceAccount { namespace: String, name: String },
}

#[derive(Debug, Clone)]
struct ResourceRule {
    verbs: Vec<String>,
    groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Vec<String>,
    cluster: bool,
}

fn texts<'a>(list: List<'a, &'a str>) -> Vec<String> {
    list.iter().map(str::to_owned).collect()
}

/// For numbers that are unset if they are 0.
fn or_default(number: i64, default: i64) -> i64 {
    if number == 0 { default } else { number }
}

/// As upstream, a wildcard counts only if it is the only element.
fn has(own: &[String], wanted: &str) -> bool {
    matches!(own, [one] if one == ALL) || own.iter().any(|one| one == wanted)
}

impl Schema {
    pub(crate) fn read(object: &Value) -> Schema {
        let schema = FlowSchema::of(object);
        let spec = schema.spec();
        let rules = spec.rules().iter().map(|rule| Rule {
            subjects: rule.subjects().iter().filter_map(Subject::read).collect(),
            resources: rule.resource_rules().iter().map(ResourceRule::read).collect(),
            paths: rule
                .non_resource_rules()
                .iter()
                .map(|rule| (texts(rule.verbs()), texts(rule.non_resource_urls())))
                .collect(),
        });
        Schema {
            name: schema.metadata().name().to_owned(),
            uid: schema.metadata().uid().to_owned(),
            level: spec.priority_level_configuration().name().to_owned(),
            precedence: or_default(spec.matching_precedence(), PRECEDENCE_DEFAULT),
            distinguisher: match spec.distinguisher_method().type_enum() {
                FlowDistinguisherMethodType::ByUser => Distinguisher::User,
                FlowDistinguisherMethodType::ByNamespace => Distinguisher::Namespace,
                _ => Distinguisher::Nothing,
            },
            rules: rules.collect(),
        }
    }

    pub(crate) fn order(&self) -> (i64, &str) {
        (self.precedence, &self.name)
    }

    pub(crate) fn matches(&self, caller: &User, info: &RequestInfo) -> bool {
        self.rules.iter().any(|rule| rule.matches(caller, info))
    }

    /// A hash of the properties that distinguish flows of the schema. Source: apf_controller.go `hashFlowID`.
    pub(crate) fn flow(&self, caller: &User, info: &RequestInfo) -> u64 {
        let distinguisher = match self.distinguisher {
            Distinguisher::Nothing => "",
            Distinguisher::User => &caller.name,
            Distinguisher::Namespace => &info.namespace,
        };
        let digest = Sha256::new().chain_update(&self.name).chain_update([0_u8]).chain_update(distinguisher);
        let digest: [u8; 32] = digest.finalize().into();
        digest.iter().take(8).rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }
}

impl Rule {
    fn matches(&self, caller: &User, info: &RequestInfo) -> bool {
        if !self.subjects.iter().any(|subject| subject.is(caller)) {
            return false;
        }
        if !info.is_resource {
            return self.paths.iter().any(|(verbs, paths)| {
                has(verbs, &info.verb) && paths.iter().any(|path| path_matches(path, &info.path))
            });
        }
        self.resources.iter().any(|rule| rule.matches(info))
    }
}

impl Subject {
    fn read(subject: flowcontrolv1::Subject<'_>) -> Option<Subject> {
        let account = subject.service_account();
        Some(match subject.kind_enum() {
            SubjectKind::User => Subject::User(subject.user().name().to_owned()),
            SubjectKind::Group => Subject::Group(subject.group().name().to_owned()),
            SubjectKind::ServiceAccount => Subject::ServiceAccount {
                namespace: account.namespace().to_owned(),
                name: account.name().to_owned(),
            },
            _ => return None,
        })
    }

    fn is(&self, caller: &User) -> bool {
        match self {
            Subject::User(name) => name == ALL || *name == caller.name,
            Subject::Group(name) => name == ALL || caller.is_in(name),
            Subject::ServiceAccount { namespace, name } => user::split_service_account(&caller.name)
                .is_some_and(|(own_namespace, own)| {
                    own_namespace == namespace && (name == ALL || own == name)
                }),
        }
    }
}

impl ResourceRule {
    fn read(rule: ResourcePolicyRule<'_>) -> ResourceRule {
        ResourceRule {
            verbs: texts(rule.verbs()),
            groups: texts(rule.api_groups()),
            resources: texts(rule.resources()),
            namespaces: texts(rule.namespaces()),
            cluster: rule.cluster_scope(),
        }
    }

    fn matches(&self, info: &RequestInfo) -> bool {
        let resource = match info.subresource.as_str() {
            "" => info.resource.clone(),
            subresource => format!("{}/{subresource}", info.resource),
        };
        has(&self.verbs, &info.verb)
            && has(&self.resources, &resource)
            && has(&self.groups, &info.api_group)
            && if info.namespace.is_empty() { self.cluster } else { has(&self.namespaces, &info.namespace) }
    }
}

fn path_matches(rule: &str, path: &str) -> bool {
    let prefix = rule.strip_suffix('*').unwrap_or(rule);
    let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
    rule == ALL || rule == path || path.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/'))
}

/// The configuration of a level.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LevelSpec {
    pub(crate) uid: String,
    pub(crate) queuing: Queuing,
    pub(crate) shares: f64,
    pub(crate) lendable_percent: f64,
    pub(crate) borrowing_percent: Option<f64>,
}

impl LevelSpec {
    /// `None` for an inconsistent specification.
    pub(crate) fn read(object: &Value) -> Option<LevelSpec> {
        let level = PriorityLevelConfiguration::of(object);
        let (exempt, limited) = (level.spec().exempt(), level.spec().limited());
        let (queuing, shares, lendable_percent, borrowing_percent) = match level.spec().type_enum() {
            PriorityLevelEnablement::Exempt => (
                Queuing::Exempt,
                exempt.nominal_concurrency_shares().unwrap_or(0),
                exempt.lendable_percent(),
                None,
            ),
            PriorityLevelEnablement::Limited => (
                queuing(limited.limit_response())?,
                limited.nominal_concurrency_shares().unwrap_or(30),
                limited.lendable_percent(),
                limited.borrowing_limit_percent(),
            ),
            _ => return None,
        };
        Some(LevelSpec {
            uid: level.metadata().uid().to_owned(),
            queuing,
            shares: shares as f64,
            lendable_percent: lendable_percent.unwrap_or(0) as f64,
            borrowing_percent: borrowing_percent.map(|percent| percent as f64),
        })
    }
}

fn queuing(response: flowcontrolv1::LimitResponse<'_>) -> Option<Queuing> {
    if response.type_enum() != LimitResponseType::Queue {
        return Some(Queuing::Reject);
    }
    let (queuing, size) =
        (response.queuing(), |size, default| usize::try_from(or_default(size, default)).ok());
    Some(Queuing::Queue {
        queues: size(queuing.queues(), 64)?,
        hand_size: size(queuing.hand_size(), 8)?,
        length_max: size(queuing.queue_length_limit(), 50)?,
    })
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::defaults;
    use apirequest::info;

    #[test]
    fn the_default_schemas_sort_requests_as_upstream_does() {
        let mut schemas: Vec<Schema> = defaults::flow_schemas().iter().map(Schema::read).collect();
        schemas.sort_by(|a, b| a.order().cmp(&b.order()));
        let authenticated = "system:authenticated";
        for (user, groups, method, uri, expected) in [
            ("root", &["system:masters", authenticated][..], Method::GET, "/api/v1/pods", "exempt"),
            ("system:anonymous", &["system:unauthenticated"], Method::GET, "/healthz/ping", "probes"),
            ("system:anonymous", &["system:unauthenticated"], Method::GET, "/healthzz", "global-default"),
            (
                "system:kube-scheduler",
                &[authenticated],
                Method::PUT,
                "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/x",
                "system-leader-election",
            ),
            ("system:kube-scheduler", &[authenticated], Method::GET, "/api/v1/pods", "kube-scheduler"),
            (
                "system:node:n1",
                &["system:nodes", authenticated],
                Method::PATCH,
                "/api/v1/nodes/n1/status",
                "system-node-high",
            ),
            (
                "system:node:n1",
                &["system:nodes", authenticated],
                Method::GET,
                "/api/v1/namespaces/d/pods",
                "system-nodes",
            ),
            (
                "system:serviceaccount:kube-system:x",
                &["system:serviceaccounts", authenticated],
                Method::GET,
                "/api/v1/pods",
                "kube-system-service-accounts",
            ),
            (
                "system:serviceaccount:d:x",
                &["system:serviceaccounts", authenticated],
                Method::GET,
                "/api/v1/pods",
                "service-accounts",
            ),
            ("jiang", &[authenticated], Method::GET, "/api/v1/pods", "global-default"),
        ] {
            let caller = User::new(user, groups);
            let info = info::parse(&method, uri, "").unwrap();
            let found = schemas.iter().find(|schema| schema.matches(&caller, &info)).unwrap();
            assert_eq!(found.name, expected, "{user} {uri}");
        }
    }

    #[test]
    fn flows_are_told_apart_by_what_the_schema_names() {
        let schemas = defaults::flow_schemas();
        let by_name = |name: &str| {
            let schema = schemas.iter().find(|schema| schema["metadata"]["name"] == name).unwrap();
            Schema::read(schema)
        };
        let info =
            |namespace: &str| RequestInfo { namespace: namespace.to_owned(), ..RequestInfo::default() };
        let (ann, bob) = (User::new("ann", &[]), User::new("bob", &[]));
        let by_user = by_name("global-default");
        assert_ne!(by_user.flow(&ann, &info("a")), by_user.flow(&bob, &info("a")));
        assert_eq!(by_user.flow(&ann, &info("a")), by_user.flow(&ann, &info("b")));
        let by_namespace = by_name("kube-scheduler");
        assert_eq!(by_namespace.flow(&ann, &info("a")), by_namespace.flow(&bob, &info("a")));
        assert_ne!(by_namespace.flow(&ann, &info("a")), by_namespace.flow(&ann, &info("b")));
    }
}
