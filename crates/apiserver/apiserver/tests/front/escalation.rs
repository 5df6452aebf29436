//! Ways to more permissions than a user holds: roles, impersonation, parameters of policies, and an empty audit event.

use apiserver::{Config, User};
use http::Request;
use serde_json::{Value, json};

use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Answer, Member, PODS, binding, body, jiang, root};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";

fn rule(verbs: &[&str], group: &str, resources: &[&str]) -> Value {
    json!({"verbs": verbs, "apiGroups": [group], "resources": resources})
}

/// Gives a user these rules in the whole cluster.
async fn grant(member: &Member, name: &str, user: &str, rules: &[Value]) {
    let role = json!({"metadata": {"name": name}, "rules": rules});
    let mut bound = binding(name, user);
    bound["roleRef"]["kind"] = json!("ClusterRole");
    for (plural, object) in [("clusterroles", role), ("clusterrolebindings", bound)] {
        assert_eq!(member.post(&root(), &format!("{RBAC}/{plural}"), &object).await.code, 201);
    }
}

async fn patch(member: &Member, path: &str, change: &Value) -> Answer {
    let request = Request::patch(path).header("content-type", "application/merge-patch+json");
    member.send(&jiang(), request.body(body(change.to_string())).unwrap()).await
}

#[tokio::test]
async fn a_stronger_role_or_its_binding_can_be_changed_only_in_the_fields_of_the_garbage_collector() {
    let member = Member::start(&FakeEtcd::new()).await;
    let may_patch = rule(&["patch"], "rbac.authorization.k8s.io", &["clusterroles", "clusterrolebindings"]);
    grant(&member, "editor", "jiang", &[may_patch]).await;
    grant(&member, "strong", "other", &[rule(&["*"], "*", &["*"])]).await;
    let label = json!({"metadata": {"labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}});
    for (path, change, code) in [
        ("clusterroles/strong", label.clone(), 403),
        ("clusterroles/strong", json!({"metadata": {"annotations": {"a": "b"}}}), 403),
        ("clusterrolebindings/strong", label.clone(), 403),
        ("clusterroles/edit", json!({"aggregationRule": null, "rules": []}), 403),
        ("clusterroles/editor", json!({"aggregationRule": {"clusterRoleSelectors": [{}]}}), 403),
        ("clusterroles/strong", json!({"metadata": {"finalizers": ["example.com/x"]}}), 200),
        ("clusterroles/editor", label, 200),
    ] {
        let answer = patch(&member, &format!("{RBAC}/{path}"), &change).await;
        assert_eq!(answer.code, code, "{path} {change}: {}", answer.body);
        let is_about_aggregation = change.get("aggregationRule").is_some();
        assert_eq!(answer.message().ends_with("privileges to use the aggregationRule"), is_about_aggregation);
    }
}

#[tokio::test]
async fn the_refusal_of_a_role_with_a_billion_permissions_lists_some_of_them() {
    let member = Member::start(&FakeEtcd::new()).await;
    grant(&member, "author", "jiang", &[rule(&["create"], "rbac.authorization.k8s.io", &["roles"])]).await;
    let many: Vec<String> = (0..1_000).map(|number| format!("n{number}")).collect();
    let role = json!({"metadata": {"name": "wide"}, "rules": [{"verbs": many, "apiGroups": many, "resources": many}]});
    let answer = member.post(&jiang(), &format!("{RBAC}/namespaces/default/roles"), &role).await;
    assert_eq!(answer.code, 403);
    assert!(answer.message().ends_with("(further permissions are not listed)"));
}

#[tokio::test]
async fn constrained_impersonation_has_limits_that_no_rule_lifts() {
    let member = Member::start(&FakeEtcd::new()).await;
    let mut agent = User::new("system:serviceaccount:default:agent", &["system:authenticated"]);
    agent.extra.insert("authentication.kubernetes.io/node-name".to_owned(), vec!["own".to_owned()]);
    let rules = [
        rule(&["impersonate:user-info", "impersonate:associated-node"], "authentication.k8s.io", &["*"]),
        rule(&["impersonate-on:user-info:create", "impersonate-on:associated-node:create"], "*", &["*"]),
    ];
    grant(&member, "agent", &agent.name, &rules).await;
    let (user, group) = ("impersonate-user", "impersonate-group");
    for (headers, expected) in [
        (&[(user, "x"), (group, "dev")][..], ""),
        (
            &[(user, "x"), (group, "dev"), (group, "system:masters")],
            "impersonating the system:masters group is not allowed",
        ),
        (&[(user, "x"), (group, "")], "impersonating the empty string group is not allowed"),
        (&[(user, "x"), ("impersonate-extra-a.example%2fb", "c")], ""),
        (
            &[(user, "x"), ("impersonate-extra-plain", "c")],
            "impersonating an invalid key in extra is not allowed",
        ),
        (
            &[(user, "x"), ("impersonate-extra-a.example%2fb", "")],
            "the empty string value in extra is not allowed",
        ),
        (&[(user, "system:node:own")], ""),
        (&[(user, "system:node:other")], "cannot impersonate-on:arbitrary-node:create"),
    ] {
        let request = Request::post("/apis/authentication.k8s.io/v1/selfsubjectreviews")
            .header("content-type", "application/json");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let answer = member.send(&agent, request.body(body("{}")).unwrap()).await;
        assert_eq!(answer.code, if expected.is_empty() { 201 } else { 403 }, "{headers:?}: {}", answer.body);
        assert!(answer.message().contains(expected), "{}", answer.body);
    }
    let event = member.audited(|event| event["impersonatedUser"]["username"] == "system:node:own").await;
    assert_eq!(event["authenticationMetadata"]["impersonationConstraint"], "impersonate:associated-node");
}

fn policy(family: &str, rules: &Value) -> Value {
    let mut spec = json!({"matchConstraints": {"resourceRules": rules}});
    if family == "validating" {
        spec["validations"] = json!([{"expression": "false"}]);
    } else {
        spec["mutations"] = json!([{"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{op: 'remove', path: '/a'}]"}}]);
        spec["reinvocationPolicy"] = json!("Never");
    }
    json!({"metadata": {"name": "p"}, "spec": spec})
}

fn matching(group: &str, resource: &str) -> Value {
    json!({"apiGroups": [group], "apiVersions": ["*"], "operations": ["CREATE"], "resources": [resource]})
}

#[tokio::test]
async fn the_author_of_a_policy_or_binding_must_be_allowed_to_read_its_parameters() {
    for family in ["validating", "mutating"] {
        let member = Member::start(&FakeEtcd::new()).await;
        grant(
            &member,
            "author",
            "jiang",
            &[rule(&["create", "patch"], "admissionregistration.k8s.io", &["*"])],
        )
        .await;
        member.role("reader", "", "secrets", &["get"]).await;
        member.bind(&root(), "reader", "jiang").await;
        let (policies, bindings) = (
            format!("{ADMISSION}/{family}admissionpolicies"),
            format!("{ADMISSION}/{family}admissionpolicybindings"),
        );
        let mut policy = policy(family, &json!([matching("", "pods")]));
        policy["spec"]["paramKind"] = json!({"apiVersion": "v1", "kind": "Secret"});
        let refused = member.post(&jiang(), &policies, &policy).await;
        assert!(refused.message().contains("spec.paramKind: Forbidden: user &{jiang "), "{}", refused.body);
        assert_eq!(member.post(&root(), &policies, &policy).await.code, 201);
        assert_eq!(
            patch(&member, &format!("{policies}/p"), &json!({"spec": {"failurePolicy": "Ignore"}}))
                .await
                .code,
            200
        );
        for (policy, mut reference, code) in [
            ("p", json!({"name": "s", "namespace": "kube-system"}), 422),
            ("p", json!({"name": "s"}), 422),
            ("p", json!({"selector": {}, "namespace": "default"}), 422),
            ("later", json!({"name": "s", "namespace": "default"}), 422),
            ("p", json!({"name": "s", "namespace": "default"}), 201),
        ] {
            reference["parameterNotFoundAction"] = json!("Allow");
            let spec = json!({"policyName": policy, "paramRef": reference, "validationActions": ["Deny"]});
            let answer =
                member.post(&jiang(), &bindings, &json!({"metadata": {"name": "b"}, "spec": spec})).await;
            assert_eq!(answer.code, code, "{family} {reference}: {}", answer.body);
            assert_eq!(answer.message().contains("spec.paramRef: Forbidden"), code == 422, "{}", answer.body);
        }
        let moved = json!({"spec": {"paramRef": {"namespace": "kube-system"}}});
        assert_eq!(patch(&member, &format!("{bindings}/b"), &moved).await.code, 422);
    }
}

#[tokio::test]
async fn policies_reach_bindings_and_webhook_configurations_but_not_reviews_or_policies() {
    let member = Member::start(&FakeEtcd::new()).await;
    let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    assert_eq!(member.post(&root(), PODS, &pod).await.code, 201);
    let groups = ["admissionregistration.k8s.io", "authorization.k8s.io", "authentication.k8s.io"];
    let rules: Value =
        groups.iter().map(|group| matching(group, "*")).chain([matching("", "bindings")]).collect();
    let bound = |name: &str| json!({"metadata": {"name": name}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    let to_node = json!({"metadata": {"name": "a"}, "target": {"name": "n"}});
    let access = json!({"spec": {"user": "x", "resourceAttributes": {"verb": "get"}}});
    for (path, object, code) in [
        (format!("{ADMISSION}/validatingadmissionpolicies"), policy("validating", &rules), 201),
        (format!("{ADMISSION}/validatingadmissionpolicybindings"), bound("first"), 201),
        (format!("{ADMISSION}/validatingadmissionpolicybindings"), bound("second"), 201),
        (format!("{ADMISSION}/validatingwebhookconfigurations"), json!({"metadata": {"name": "w"}}), 422),
        (format!("{ADMISSION}/mutatingwebhookconfigurations"), json!({"metadata": {"name": "w"}}), 422),
        ("/api/v1/namespaces/default/bindings".to_owned(), to_node.clone(), 422),
        (format!("{PODS}/a/binding"), to_node, 201),
        ("/apis/authorization.k8s.io/v1/subjectaccessreviews".to_owned(), access, 201),
        ("/apis/authentication.k8s.io/v1/tokenreviews".to_owned(), json!({"spec": {"token": "t"}}), 201),
    ] {
        let answer = member.post(&root(), &path, &object).await;
        assert_eq!(answer.code, code, "{path}: {}", answer.body);
    }
}

#[tokio::test]
async fn a_client_that_wants_no_answer_does_not_keep_the_object_out_of_the_audit_log() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &file,
        "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse, users: [root]}]}",
    )
    .unwrap();
    let mut config = Config::default();
    config.audit.policy_file = Some(file.path().to_owned());
    let member = Member::start_with(&FakeEtcd::new(), config).await;
    let request = Request::post("/api/v1/namespaces/default/configmaps")
        .header("content-type", "application/json")
        .header("prefer", "return=minimal");
    member.send(&root(), request.body(body(r#"{"metadata": {"generateName": "m-"}}"#)).unwrap()).await;
    let event = member.audited(|event| event["stage"] == "ResponseComplete").await;
    assert!(event["responseObject"]["metadata"]["name"].as_str().unwrap().starts_with("m-"), "{event}");
}
