//! Admission plugins from the client's perspective: defaults, refusals, warnings and quotas.

use apiserver::{Config, User};
use futures_util::future::join_all;
use http::Request;
use serde_json::{Value, json};

use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Answer, Member, PODS, body, root};

pub(crate) const NAMESPACE: &str = "/api/v1/namespaces/default";

pub(crate) fn pod(name: &str, spec: &Value) -> Value {
    let mut pod = json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    for (field, value) in spec.as_object().unwrap() {
        pod["spec"][field] = value.clone();
    }
    pod
}

pub(crate) fn asking(resources: &Value) -> Value {
    json!({"containers": [{"name": "c", "image": "i", "resources": resources}]})
}

pub(crate) async fn patch(member: &Member, user: &User, path: &str, value: &Value) -> Answer {
    let request = Request::patch(path).header("content-type", "application/merge-patch+json");
    member.send(user, request.body(body(value.to_string())).unwrap()).await
}

pub(crate) async fn made(member: &Member, path: &str, value: &Value) -> Value {
    let answer = member.post(&root(), path, value).await;
    assert_eq!(answer.code, 201, "{path} {value}: {}", answer.body);
    answer.body
}

/// A quota whose controller has not counted anything yet.
async fn quota(member: &Member, name: &str, spec: &Value) {
    made(member, &format!("{NAMESPACE}/resourcequotas"), &json!({"metadata": {"name": name}, "spec": spec}))
        .await;
    let hard = spec["hard"].as_object().unwrap();
    let used: Value = hard.keys().map(|name| (name.clone(), json!("0"))).collect();
    let status = json!({"status": {"hard": hard, "used": used}});
    let answer = patch(member, &root(), &format!("{NAMESPACE}/resourcequotas/{name}/status"), &status).await;
    assert_eq!(answer.code, 200, "{}", answer.body);
}

async fn used(member: &Member, quota: &str) -> Value {
    member.get(&root(), &format!("{NAMESPACE}/resourcequotas/{quota}")).await.body["status"]["used"].clone()
}

#[tokio::test]
async fn two_servers_together_keep_to_a_quota() {
    let etcd = FakeEtcd::new();
    let (first, second) = (Member::start(&etcd).await, Member::start(&etcd).await);
    quota(&first, "q", &json!({"hard": {"pods": "6"}})).await;
    // The second member learns of it through its watch.
    while second.get(&root(), &format!("{NAMESPACE}/resourcequotas?resourceVersion=0")).await.body["items"][0]
        ["status"]["hard"]
        .is_null()
    {
        tokio::task::yield_now().await;
    }
    let creates = (0..24).map(|number| {
        let member = if number % 2 == 0 { &first } else { &second };
        async move { member.post(&root(), PODS, &pod(&format!("p{number}"), &json!({}))).await }
    });
    let answers = join_all(creates).await;
    let made = answers.iter().filter(|answer| answer.code == 201).count();
    assert_eq!(made, 6, "{:?}", answers.iter().map(Answer::message).collect::<Vec<_>>());
    let refused = answers.iter().find(|answer| answer.code == 403).unwrap();
    let text = "is forbidden: exceeded quota: q, requested: pods=1, used: pods=6, limited: pods=6";
    assert!(refused.message().ends_with(text), "{}", refused.message());
    assert_eq!(used(&first, "q").await, json!({"pods": "6"}));
    assert_eq!(first.get(&root(), PODS).await.body["items"].as_array().unwrap().len(), 6);
}

#[tokio::test]
async fn a_quota_counts_what_is_written_and_nothing_else() {
    let member = Member::start(&FakeEtcd::new()).await;
    let hard = json!({"requests.cpu": "1", "services.nodeports": "1", "count/configmaps": "1"});
    quota(&member, "q", &json!({"hard": hard})).await;
    quota(&member, "batch", &json!({"hard": {"pods": "1"}, "scopes": ["Terminating"]})).await;
    let services = format!("{NAMESPACE}/services");
    let post = async |path: &str, value: Value| {
        let answer = member.post(&root(), path, &value).await;
        (answer.code, answer.message().to_owned())
    };
    let refused = |why: &str| (403, why.to_owned());
    assert_eq!(
        post(PODS, pod("a", &json!({}))).await,
        refused("pods \"a\" is forbidden: failed quota: q: must specify requests.cpu for: c")
    );
    let small = asking(&json!({"requests": {"cpu": "400m"}}));
    assert_eq!(post(&format!("{PODS}?dryRun=All"), pod("a", &small)).await.0, 201);
    assert_eq!(post(PODS, pod("a", &small)).await.0, 201);
    assert_eq!(post(PODS, pod("a", &small)).await.0, 409, "a name that is taken costs nothing");
    assert_eq!(
        post(PODS, pod("b", &asking(&json!({"requests": {"cpu": "700m"}})))).await,
        refused(
            "pods \"b\" is forbidden: exceeded quota: q, requested: requests.cpu=700m, used: requests.cpu=400m, limited: requests.cpu=1"
        )
    );
    made(&member, &services, &json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 1}]}})).await;
    let two =
        json!({"spec": {"type": "NodePort", "ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]}});
    let grown = patch(&member, &root(), &format!("{services}/s"), &two).await;
    assert_eq!(grown.code, 403, "{}", grown.body);
    let one = patch(&member, &root(), &format!("{services}/s"), &json!({"spec": {"type": "NodePort"}})).await;
    assert_eq!(one.code, 200, "{}", one.body);
    assert_eq!(post(&format!("{NAMESPACE}/configmaps"), json!({"metadata": {"name": "m"}})).await.0, 201);
    assert_eq!(post(&format!("{NAMESPACE}/configmaps"), json!({"metadata": {"name": "n"}})).await.0, 403);
    let usage = json!({"requests.cpu": "400m", "services.nodeports": "1", "count/configmaps": "1"});
    assert_eq!(used(&member, "q").await, usage);
    assert_eq!(used(&member, "batch").await, json!({"pods": "0"}));
    // The pod enters the scope of the other quota.
    let ends =
        patch(&member, &root(), &format!("{PODS}/a"), &json!({"spec": {"activeDeadlineSeconds": 60}})).await;
    assert_eq!(ends.code, 200, "{}", ends.body);
    assert_eq!(used(&member, "batch").await, json!({"pods": "1"}));
    let unknown = json!({"metadata": {"name": "new"}, "spec": {"hard": {"secrets": "1"}}});
    made(&member, &format!("{NAMESPACE}/resourcequotas"), &unknown).await;
    patch(
        &member,
        &root(),
        &format!("{NAMESPACE}/resourcequotas/new/status"),
        &json!({"status": {"hard": {"secrets": "1"}}}),
    )
    .await;
    assert_eq!(
        post(&format!("{NAMESPACE}/secrets"), json!({"metadata": {"name": "x"}})).await,
        refused("secrets \"x\" is forbidden: status unknown for quota: new, resources: secrets")
    );
}

#[tokio::test]
async fn limits_are_filled_in_checked_and_kept_by_resizes() {
    let member = Member::start(&FakeEtcd::new()).await;
    let limit = json!({"type": "Container", "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"}, "max": {"cpu": "1"}});
    let range = json!({"metadata": {"name": "l"}, "spec": {"limits": [limit]}});
    made(&member, &format!("{NAMESPACE}/limitranges"), &range).await;
    let filled = made(&member, PODS, &pod("a", &json!({}))).await;
    let resources = json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m"}});
    assert_eq!(filled["spec"]["containers"][0]["resources"], resources);
    let refused = member.post(&root(), PODS, &pod("b", &asking(&json!({"limits": {"cpu": "3"}})))).await;
    let text = "pods \"b\" is forbidden: maximum cpu usage per Container is 1, but limit is 3";
    assert_eq!((refused.code, refused.message()), (403, text));
    let resize =
        |cpu: &str| json!({"spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": cpu}}}]}});
    let strategic = async |value: &Value| {
        let request = Request::patch(format!("{PODS}/a/resize"))
            .header("content-type", "application/strategic-merge-patch+json");
        member.send(&root(), request.body(body(value.to_string())).unwrap()).await
    };
    assert_eq!(strategic(&resize("800m")).await.code, 200);
    assert_eq!(strategic(&resize("2")).await.code, 403);
    let labelled =
        patch(&member, &root(), &format!("{PODS}/a"), &json!({"metadata": {"labels": {"x": "y"}}})).await;
    assert_eq!(labelled.code, 200, "updates that change no container are not judged: {}", labelled.body);
}

#[tokio::test]
async fn a_namespace_bounds_what_its_pods_may_do_to_the_node() {
    let member = Member::start(&FakeEtcd::new()).await;
    made(&member, PODS, &pod("shares", &json!({"hostNetwork": true}))).await;
    let label = |level: &str| json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": level}}});
    let strict = patch(&member, &root(), NAMESPACE, &label("strict")).await;
    let text = "Namespace \"default\" is invalid: metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"strict\": must be one of privileged, baseline, restricted";
    assert_eq!((strict.code, strict.message()), (422, text));
    let mut labels = label("baseline");
    labels["metadata"]["labels"]["pod-security.kubernetes.io/warn"] = json!("restricted");
    let warned = patch(&member, &root(), NAMESPACE, &labels).await;
    let warnings: Vec<&str> =
        warned.headers.get_all("warning").iter().map(|text| text.to_str().unwrap()).collect();
    assert_eq!(
        warnings,
        [
            "299 - \"existing pods in namespace \\\"default\\\" violate the new PodSecurity enforce level \\\"baseline:latest\\\"\"",
            "299 - \"shares: host namespaces\"",
        ]
    );
    let refused = member.post(&root(), PODS, &pod("b", &json!({"hostPID": true}))).await;
    let text =
        "pods \"b\" is forbidden: violates PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
    assert_eq!((refused.code, refused.message()), (403, text));
    let event = member.audited(|event| event["responseStatus"]["code"] == 403).await;
    assert_eq!(event["annotations"]["pod-security.kubernetes.io/enforce-policy"], "baseline:latest");
    let warned = member.post(&root(), PODS, &pod("c", &json!({}))).await;
    assert_eq!(warned.code, 201, "{}", warned.body);
    assert!(warned.headers["warning"].to_str().unwrap().contains("would violate PodSecurity"));
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("", &json!({"hostIPC": true}))["spec"]});
    let deployment = json!({"metadata": {"name": "d"}, "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}});
    let warned = member.post(&root(), "/apis/apps/v1/namespaces/default/deployments", &deployment).await;
    assert_eq!(warned.code, 201, "{}", warned.body);
    assert!(warned.headers["warning"].to_str().unwrap().contains("host namespaces (hostIPC=true)"));
    let kept =
        patch(&member, &root(), &format!("{PODS}/shares"), &json!({"metadata": {"labels": {"x": "y"}}}))
            .await;
    assert_eq!(kept.code, 200, "what was there before may change otherwise: {}", kept.body);
}

#[tokio::test]
async fn a_kubelet_writes_its_own_node_and_its_own_pods() {
    let etcd = FakeEtcd::new();
    let plugins = ["NodeRestriction".to_owned()].to_vec();
    let config = Config {
        enable_admission_plugins: plugins,
        authorization: apiserver::AuthorizationConfig {
            modes: vec![apiserver::AuthorizationMode::AlwaysAllow],
            ..apiserver::AuthorizationConfig::default()
        },
        ..Config::default()
    };
    let member = Member::start_with(&etcd, config).await;
    let kubelet = User::new("system:node:n1", &["system:nodes", "system:authenticated"]);
    let node = |name: &str, labels: Value| json!({"metadata": {"name": name, "labels": labels}});
    let other = member.post(&kubelet, "/api/v1/nodes", &node("n2", json!({}))).await;
    let text = "nodes \"n2\" is forbidden: node \"n1\" is not allowed to modify node \"n2\"";
    assert_eq!((other.code, other.message()), (403, text));
    let completed = json!({"metadata": {"generateName": "n1"}});
    assert_eq!(
        member.post(&kubelet, "/api/v1/nodes", &completed).await.code,
        403,
        "it would be another node"
    );
    let labels = json!({"node-restriction.kubernetes.io/secure": "yes", "kubernetes.io/hostname": "n1"});
    let labelled = member.post(&kubelet, "/api/v1/nodes", &node("n1", labels)).await;
    let text = "nodes \"n1\" is forbidden: node \"n1\" is not allowed to set the following labels: node-restriction.kubernetes.io/secure";
    assert_eq!((labelled.code, labelled.message()), (403, text));
    assert_eq!(member.post(&kubelet, "/api/v1/nodes", &node("n1", json!({"rack": "7"}))).await.code, 201);
    let taint = json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}});
    let tainted = patch(&member, &kubelet, "/api/v1/nodes/n1", &taint).await;
    assert!(tainted.message().ends_with("node \"n1\" is not allowed to modify taints"), "{}", tainted.body);
    let mine = made(&member, PODS, &pod("mine", &json!({"nodeName": "n1"}))).await;
    made(&member, PODS, &pod("other", &json!({"nodeName": "n2"}))).await;
    let plain = member.post(&kubelet, PODS, &pod("new", &json!({"nodeName": "n1"}))).await;
    assert!(plain.message().ends_with("node \"n1\" can only create mirror pods"), "{}", plain.body);
    let running = json!({"status": {"phase": "Running"}});
    assert_eq!(patch(&member, &kubelet, &format!("{PODS}/mine/status"), &running).await.code, 200);
    assert_eq!(patch(&member, &kubelet, &format!("{PODS}/other/status"), &running).await.code, 403);
    assert_eq!(member.delete(&kubelet, &format!("{PODS}/other")).await.code, 403);
    let token = |pod: &str, uid: &Value| json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid}}});
    made(&member, &format!("{NAMESPACE}/serviceaccounts"), &json!({"metadata": {"name": "a"}})).await;
    let path = format!("{NAMESPACE}/serviceaccounts/a/token");
    let unbound = member.post(&kubelet, &path, &json!({"spec": {}})).await;
    assert!(unbound.message().ends_with("node requested token not bound to a pod"), "{}", unbound.body);
    let wrong = member.post(&kubelet, &path, &token("mine", &json!("x"))).await;
    assert!(wrong.message().contains("does not match the UID in record"), "{}", wrong.body);
    let other = member.post(&kubelet, &path, &token("other", &json!("x"))).await;
    assert_eq!(other.code, 403, "{}", mine["metadata"]["uid"]);
}
