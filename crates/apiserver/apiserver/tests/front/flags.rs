//! Flags that change what is served, stored and admitted, from the command line to the response.

use std::ffi::OsString;

use apiserver::{Config, Flags, User};
use http::Request;
use serde_json::{Value, json};

use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Answer, Member, PODS, body, jiang, root};

const KUBERNETES: &str = "/api/v1/namespaces/default/services/kubernetes";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

pub(crate) fn config(line: &str) -> Config {
    let flags = Flags::parse_from(line.split_whitespace().map(OsString::from), &mut Vec::new()).unwrap();
    flags.into_config(&mut Vec::new()).unwrap()
}

async fn start(line: &str) -> Member {
    Member::start_with(&FakeEtcd::new(), config(line)).await
}

async fn patch(member: &Member, path: &str, patch: Value) -> Answer {
    let request = Request::patch(path).header("content-type", "application/merge-patch+json");
    member.send(&root(), request.body(body(patch.to_string())).unwrap()).await
}

fn pod(name: &str, context: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i", "securityContext": context}]}})
}

#[tokio::test]
async fn privileged_containers_are_refused_everywhere_and_stored_ones_stay_usable() {
    let etcd = FakeEtcd::new();
    let privileged = json!({"privileged": true});
    let before = Member::start_with(&etcd, config("")).await;
    assert_eq!(before.post(&root(), PODS, &pod("old", privileged.clone())).await.code, 201);
    drop(before);
    let member = Member::start_with(&etcd, config("--allow-privileged=false")).await;
    let why = "securityContext.privileged: Forbidden: disallowed by cluster policy";
    let refused = member.post(&root(), PODS, &pod("p", privileged.clone())).await;
    assert_eq!(refused.message(), format!("Pod \"p\" is invalid: spec.containers[0].{why}"));
    let mut template = pod("t", privileged.clone());
    template["spec"]["restartPolicy"] = json!("Never");
    let job = json!({"metadata": {"name": "j"}, "spec": {"schedule": "@daily", "jobTemplate": {"spec": {"template": template}}}});
    let refused = member.post(&root(), "/apis/batch/v1/namespaces/default/cronjobs", &job).await;
    assert!(refused.message().ends_with(&format!("spec.jobTemplate.spec.template.spec.containers[0].{why}")));
    let mut host = pod("h", json!({"windowsOptions": {"hostProcess": true}}));
    host["spec"]["hostNetwork"] = json!(true);
    let refused = member.post(&root(), PODS, &host).await;
    assert!(
        refused
            .message()
            .ends_with("spec: Forbidden: hostProcess containers are disallowed by cluster policy")
    );
    let debug = json!({"spec": {"ephemeralContainers": [{"name": "d", "image": "i", "securityContext": privileged}]}});
    let refused = patch(&member, &format!("{PODS}/old/ephemeralcontainers"), debug).await;
    assert!(refused.message().ends_with(&format!("spec.ephemeralContainers[0].{why}")), "{}", refused.body);
    let labelled = patch(&member, &format!("{PODS}/old"), json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(labelled.code, 200, "{}", labelled.body);
}

#[tokio::test]
async fn an_api_that_is_off_leaves_routes_discovery_and_openapi() {
    let etcd = FakeEtcd::new();
    drop(Member::start(&etcd).await);
    let line = "--runtime-config=batch/v1=false,apps/v1/daemonsets=false,autoscaling/v2=false";
    let member = Member::start_with(&etcd, config(line)).await;
    member.api.described().await;
    for (path, code) in [
        ("/apis/batch/v1/jobs", 404),
        ("/apis/batch/v1", 404),
        ("/apis/batch", 404),
        ("/openapi/v3/apis/batch/v1", 404),
        ("/apis/apiregistration.k8s.io/v1/apiservices/v1.batch", 404),
        ("/apis/apps/v1/daemonsets", 404),
        ("/apis/apps/v1/deployments", 200),
        ("/apis/autoscaling/v2/horizontalpodautoscalers", 404),
        ("/apis/autoscaling/v1/horizontalpodautoscalers", 200),
    ] {
        assert_eq!(member.get(&root(), path).await.code, code, "{path}");
    }
    for (path, absent, present) in [
        ("/apis", "batch/v1", "apps/v1"),
        ("/apis/apps/v1", "daemonsets", "deployments"),
        ("/openapi/v2", "/apis/batch/v1/jobs", "/apis/apps/v1/deployments"),
        ("/openapi/v3/apis/apps/v1", "/apis/apps/v1/daemonsets", "/apis/apps/v1/deployments"),
    ] {
        let document = member.get(&root(), path).await.body.to_string();
        assert!(!document.contains(absent) && document.contains(present), "{path}");
    }
}

#[tokio::test]
async fn the_server_starts_with_the_core_group_alone() {
    let etcd = FakeEtcd::new();
    for _ in 0..2 {
        let member = Member::start_with(&etcd, config("--runtime-config=api/all=false,api/v1")).await;
        assert_eq!(member.get(&root(), "/apis").await.body["groups"], json!([]));
        assert_eq!(member.get(&root(), PODS).await.code, 200);
    }
}

#[tokio::test]
async fn gates_that_are_off_remove_fields_and_refuse_requests() {
    let mut sent = pod("p", json!({}));
    sent["spec"]["hostnameOverride"] = json!("other");
    let watch =
        format!("{PODS}?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&timeoutSeconds=1");
    for is_on in [true, false] {
        let gates = ["HostnameOverride", "WatchList", "ConstrainedImpersonation"]
            .map(|gate| format!("{gate}={is_on}"));
        let member = start(&format!("--feature-gates={}", gates.join(","))).await;
        let created = member.post(&root(), PODS, &sent).await;
        assert_eq!((created.code, created.body["spec"]["hostnameOverride"] == "other"), (201, is_on));
        assert_eq!(member.get(&root(), &watch).await.code, if is_on { 200 } else { 422 });

        member.role("as", "authentication.k8s.io", "serviceaccounts", &["impersonate:serviceaccount"]).await;
        member.role("on", "", "pods", &["impersonate-on:serviceaccount:list", "list"]).await;
        let robot = "system:serviceaccount:default:robot";
        for (role, user) in [("as", "jiang"), ("on", "jiang")] {
            assert_eq!(member.bind(&root(), role, user).await.code, 201);
        }
        member.role("list", "", "pods", &["list"]).await;
        member.bind(&root(), "list", robot).await;
        let request = Request::get(PODS).header("impersonate-user", robot).body(body("")).unwrap();
        assert_eq!(member.send(&jiang(), request).await.code, if is_on { 200 } else { 403 });
    }
}

#[tokio::test]
async fn a_gate_that_is_off_switches_its_plugin_off() {
    for is_on in [true, false] {
        let member = start(&format!("--feature-gates=PodTopologyLabelsAdmission={is_on}")).await;
        let node = json!({"metadata": {"name": "n", "labels": {"topology.kubernetes.io/zone": "z"}}});
        assert_eq!(member.post(&root(), "/api/v1/nodes", &node).await.code, 201);
        let mut sent = pod("p", json!({}));
        sent["spec"]["nodeName"] = json!("n");
        let created = member.post(&root(), PODS, &sent).await.body;
        assert_eq!(created["metadata"]["labels"]["topology.kubernetes.io/zone"] == "z", is_on);
    }
}

#[tokio::test]
async fn default_tolerations_last_as_long_as_the_flags_say() {
    let member =
        start("--default-not-ready-toleration-seconds=30 --default-unreachable-toleration-seconds=40").await;
    let created = member.post(&root(), PODS, &pod("p", json!({}))).await.body;
    assert_eq!([0, 1].map(|index| &created["spec"]["tolerations"][index]["tolerationSeconds"]), [30, 40]);
}

#[tokio::test]
async fn without_a_garbage_collector_no_finalizer_waits_for_one() {
    for (line, code) in [("", 200), ("--enable-garbage-collector=false", 404)] {
        let member = start(line).await;
        member.post(&root(), MAPS, &json!({"metadata": {"name": "m"}})).await;
        member.delete(&root(), &format!("{MAPS}/m?propagationPolicy=Foreground")).await;
        assert_eq!(member.get(&root(), &format!("{MAPS}/m")).await.code, code, "{line}");
    }
}

#[tokio::test]
async fn the_service_kubernetes_follows_its_flags_at_each_start() {
    let etcd = FakeEtcd::new();
    for (line, type_, port) in [
        ("--kubernetes-service-node-port=30443", "NodePort", json!(30443)),
        ("", "ClusterIP", Value::Null),
        ("--kubernetes-service-node-port=30444", "NodePort", json!(30444)),
    ] {
        let member =
            Member::start_with(&etcd, config(&format!("--endpoint-reconciler-type=none {line}"))).await;
        let service = member.get(&root(), KUBERNETES).await.body;
        assert_eq!(
            (&service["spec"]["type"], &service["spec"]["ports"][0]["nodePort"]),
            (&json!(type_), &port)
        );
        assert_eq!(member.get(&root(), &KUBERNETES.replace("services", "endpoints")).await.code, 404);
    }
}

#[tokio::test]
async fn a_later_start_adds_a_family_to_the_range_of_services_and_changes_nothing_else() {
    let etcd = FakeEtcd::new();
    for (number, flag, stored, expected) in [
        (1, "10.0.0.0/24", json!(["10.0.0.0/24"]), &["10.0.0."][..]),
        (2, "10.5.0.0/16", json!(["10.0.0.0/24"]), &["10.0.0."]),
        (3, "10.0.0.0/24,fd00::/108", json!(["10.0.0.0/24", "fd00::/108"]), &["10.0.0.", "fd00::"]),
        (4, "10.0.0.0/24", json!(["10.0.0.0/24", "fd00::/108"]), &["10.0.0."]),
    ] {
        let member = Member::start_with(&etcd, config(&format!("--service-cluster-ip-range={flag}"))).await;
        let range = member.get(&root(), "/apis/networking.k8s.io/v1/servicecidrs/kubernetes").await.body;
        assert_eq!(range["spec"]["cidrs"], stored, "{flag}");
        assert_eq!(member.get(&root(), KUBERNETES).await.body["spec"]["clusterIPs"], json!(["10.0.0.1"]));
        let spec = json!({"ipFamilyPolicy": "PreferDualStack", "ports": [{"port": 80}]});
        let service = json!({"metadata": {"name": format!("s{number}")}, "spec": spec});
        let created = member.post(&root(), "/api/v1/namespaces/default/services", &service).await.body;
        let addresses = created["spec"]["clusterIPs"].as_array().unwrap();
        let fits = |(address, start): (&Value, &&str)| address.as_str().unwrap().starts_with(start);
        assert!(
            addresses.len() == expected.len() && addresses.iter().zip(expected).all(fits),
            "{flag}: {created}"
        );
    }
}

#[tokio::test]
async fn the_service_kubernetes_and_its_range_come_back() {
    let member = start("").await;
    for path in [KUBERNETES, "/apis/networking.k8s.io/v1/servicecidrs/kubernetes"] {
        assert_eq!(member.delete(&root(), path).await.code, 200);
    }
    tokio::time::pause();
    for path in [KUBERNETES, "/apis/networking.k8s.io/v1/servicecidrs/kubernetes"] {
        let mut seconds_left = 0..600;
        while member.get(&root(), path).await.code != 200 {
            assert!(seconds_left.next().is_some(), "{path} is missing");
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    }
}

#[tokio::test]
async fn a_node_port_that_another_service_has_does_not_stop_the_start() {
    let etcd = FakeEtcd::new();
    let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30443}]});
    let other = json!({"metadata": {"name": "other"}, "spec": spec});
    let created =
        Member::start(&etcd).await.post(&root(), "/api/v1/namespaces/default/services", &other).await;
    assert_eq!(created.code, 201);
    let member = Member::start_with(&etcd, config("--kubernetes-service-node-port=30443")).await;
    assert_eq!(member.get(&root(), KUBERNETES).await.body["spec"]["type"], "ClusterIP");
}

#[tokio::test]
async fn gates_switch_compression_and_checks_of_requests() {
    const GATES: [&str; 3] = [
        "APIResponseCompression",
        "TokenRequestServiceAccountUIDValidation",
        "AuthorizePodWebsocketUpgradeCreatePermission",
    ];
    for is_on in [true, false] {
        let member =
            start(&format!("--feature-gates={}", GATES.map(|gate| format!("{gate}={is_on}")).join(",")))
                .await;
        member
            .post(&root(), MAPS, &json!({"metadata": {"name": "m"}, "data": {"a": "x".repeat(500_000)}}))
            .await;
        let request =
            Request::get(format!("{MAPS}/m")).header("accept-encoding", "gzip").body(body("")).unwrap();
        assert_eq!(member.send(&root(), request).await.headers.contains_key("content-encoding"), is_on);

        let accounts = "/api/v1/namespaces/default/serviceaccounts";
        member.post(&root(), accounts, &json!({"metadata": {"name": "a"}})).await;
        let request = json!({"metadata": {"uid": "other"}});
        assert_eq!(member.post(&root(), &format!("{accounts}/a/token"), &request).await.code == 409, is_on);

        member.role("exec", "", "pods/exec", &["get"]).await;
        member.bind(&root(), "exec", "jiang").await;
        assert_eq!(
            member.get(&jiang(), &format!("{PODS}/absent/exec")).await.code,
            if is_on { 403 } else { 404 }
        );
    }
}

#[tokio::test]
async fn documents_name_the_external_host_or_the_given_keys() {
    for (line, uri) in [
        ("", "https://api.example:6443/openid/v1/jwks"),
        ("--service-account-jwks-uri=https://keys.example/k", "https://keys.example/k"),
    ] {
        let member =
            start(&format!("--external-hostname=api.example --service-account-issuer=https://i {line}"))
                .await;
        assert_eq!(member.get(&root(), "/.well-known/openid-configuration").await.body["jwks_uri"], uri);
        let versions = member.get(&root(), "/api").await.body;
        assert_eq!(versions["serverAddressByClientCIDRs"][0]["serverAddress"], "api.example:6443");
    }
}

#[tokio::test]
async fn metrics_are_left_out_and_label_values_are_joined() {
    use http_body_util::BodyExt;
    use tower::ServiceExt;
    let line = "--disabled-metrics=apiserver_request_duration_seconds,process_start_time_seconds \
                --allow-metric-labels=apiserver_request_total,resource=pods";
    let member = start(line).await;
    for plural in ["pods", "secrets", "limitranges"] {
        member.get(&root(), &format!("/api/v1/{plural}")).await;
    }
    let answer =
        member.api.local(root()).oneshot(Request::get("/metrics").body(body("")).unwrap()).await.unwrap();
    let text = String::from_utf8(answer.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap();
    assert!(
        !text.contains("apiserver_request_duration_seconds") && !text.contains("process_start_time_seconds")
    );
    let lists =
        text.lines().filter(|line| line.starts_with("apiserver_request_total{") && line.contains("LIST"));
    let counts: Vec<_> = lists
        .map(|line| (line.contains("resource=\"unexpected\""), line.rsplit(' ').next().unwrap()))
        .collect();
    assert_eq!(counts, [(true, "2"), (false, "1")]);
}

#[tokio::test]
async fn the_legacy_audit_log_has_a_line_of_text_for_each_event() {
    let member = start("--audit-log-format=legacy").await;
    member.get(&User::new("ana", &["a", "b"]), PODS).await;
    let expected = r#"method="list" user="ana" groups="\"a\",\"b\"" as="<self>" asgroups="<lookup>" user-agent="" namespace="default" uri="/api/v1/namespaces/default/pods" response="403""#;
    let line = member.audit_line(|line| line.ends_with(expected)).await;
    assert!(line.contains("Z AUDIT: id=\""), "{line}");
}
