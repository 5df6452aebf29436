//! Attempts to act as another user: vulnerabilities of earlier servers, tested on this one.

use apiserver::{AuditConfig, Config, FrontProxyConfig};
use serde_json::{Value, json};

use crate::certificates::Pki;
use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Member, PODS, jiang, root};
use crate::sockets::{code, serve_with};

const REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

#[tokio::test]
async fn only_a_proxy_with_its_own_certificate_names_users() {
    let pki = Pki::new();
    let served = serve_with(&pki, |config| {
        config.front_proxy = FrontProxyConfig {
            client_ca_file: Some(pki.path("foreign.crt")),
            allowed_names: texts(&["proxy"]),
            username_headers: texts(&["X-Remote-User"]),
            group_headers: texts(&["X-Remote-Group"]),
            ..FrontProxyConfig::default()
        };
    })
    .await;
    let claims = [("x-remote-user", "root"), ("x-remote-group", "system:masters")];
    for (who, client, headers, expected) in [
        ("nobody", pki.nobody(), &claims[..], 403),
        ("an ordinary client", pki.client("jiang", "dev"), &claims, 403),
        ("a client that is called like the proxy", pki.client("proxy", "dev"), &claims, 403),
        ("the proxy", pki.foreigner("proxy", ""), &claims, 200),
        ("the proxy for nobody", pki.foreigner("proxy", "system:masters"), &[], 401),
        ("another one of the proxies' authority", pki.foreigner("other", ""), &claims, 401),
        ("the proxy with a group only", pki.foreigner("proxy", ""), &claims[1..], 401),
    ] {
        assert_eq!(code(&served, client, PODS, headers).await, expected, "{who}");
    }
}

#[tokio::test]
async fn an_authority_for_clients_and_proxies_needs_names_of_proxies() {
    let pki = Pki::new();
    let root = Some(pki.path("root.crt"));
    let front_proxy = FrontProxyConfig { client_ca_file: root.clone(), ..FrontProxyConfig::default() };
    let config = Config { client_ca_file: root, front_proxy, ..Config::default() };
    let started = apiserver::start(config, FakeEtcd::new().client(), Default::default()).await;
    let why = started.err().unwrap().to_string();
    assert!(why.contains("--requestheader-allowed-names must be specified"), "{why}");
}

#[tokio::test]
async fn a_bootstrap_token_is_nobody_unless_it_is_enabled_and_gives_no_other_groups() {
    let secret = |groups: &str| {
        json!({
            "metadata": {"name": "bootstrap-token-abcdef"},
            "type": "bootstrap.kubernetes.io/token",
            "stringData": {
                "token-id": "abcdef", "token-secret": "0123456789abcdef", "auth-extra-groups": groups,
                "usage-bootstrap-authentication": "true",
            },
        })
    };
    for (enabled, groups, expected) in [
        (true, "system:bootstrappers:w", json!("system:bootstrap:abcdef")),
        (true, "system:masters", json!(null)),
        (false, "system:bootstrappers:w", json!(null)),
    ] {
        let config = Config { bootstrap_token_auth: enabled, ..Config::default() };
        let member = Member::start_with(&FakeEtcd::new(), config).await;
        let made = member.post(&root(), "/api/v1/namespaces/kube-system/secrets", &secret(groups)).await;
        assert_eq!(made.code, 201, "{}", made.body);
        let review = json!({"spec": {"token": "abcdef.0123456789abcdef"}});
        let status = &member.post(&root(), REVIEWS, &review).await.body["status"];
        assert_eq!(status["user"]["username"], expected, "{enabled} {groups}: {status}");
    }
}

#[tokio::test]
async fn an_answer_names_its_flow_and_a_policy_says_what_is_recorded() {
    let directory = tempfile::tempdir().unwrap();
    let policy = directory.path().join("policy");
    let rules = "[{level: RequestResponse, resources: [{group: '', resources: [configmaps]}]}]";
    std::fs::write(&policy, format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: {rules}}}"))
        .unwrap();
    let audit = AuditConfig { policy_file: Some(policy), ..AuditConfig::default() };
    let member = Member::start_with(&FakeEtcd::new(), Config { audit, ..Config::default() }).await;
    member.api.described().await;
    let schema = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/global-default";
    let uid = member.get(&root(), schema).await.body["metadata"]["uid"].clone();
    let answer = member.get(&jiang(), PODS).await;
    assert_eq!(answer.headers["x-kubernetes-pf-flowschema-uid"], uid.as_str().unwrap());
    let map = json!({"metadata": {"name": "m"}, "data": {"a": "1"}});
    assert_eq!(member.post(&root(), "/api/v1/namespaces/default/configmaps", &map).await.code, 201);
    let event = member
        .audited(|event| event["objectRef"]["name"] == "m" && event["stage"] == "ResponseComplete")
        .await;
    assert_eq!(event["requestObject"]["data"]["a"], "1");
    assert!(event["responseObject"]["metadata"]["uid"].is_string(), "{event}");
}

#[tokio::test]
async fn pods_find_every_member_under_an_address_that_they_can_reach() {
    let etcd = FakeEtcd::new();
    let start = async |address: [u8; 4]| {
        let config = Config { advertise_address: Some(address.into()), ..Config::default() };
        Member::start_with(&etcd, config).await
    };
    let mut member = None;
    // At its first start, the server listened only for this machine.
    for address in [[127, 0, 0, 1], [192, 0, 2, 1], [192, 0, 2, 2], [192, 0, 2, 1]] {
        member = Some(start(address).await);
    }
    let member = member.unwrap();
    let endpoints = member.get(&root(), "/api/v1/namespaces/default/endpoints/kubernetes").await.body;
    let subsets = endpoints["subsets"].as_array().unwrap().iter();
    let addresses: Vec<&Value> = subsets.map(|subset| &subset["addresses"][0]["ip"]).collect();
    assert_eq!(addresses, ["192.0.2.1", "192.0.2.2"]);
    let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let slice = member.get(&root(), path).await.body;
    let endpoints = slice["endpoints"].as_array().unwrap().iter();
    let addresses: Vec<&Value> = endpoints.map(|endpoint| &endpoint["addresses"][0]).collect();
    assert_eq!(addresses, ["192.0.2.1", "192.0.2.2"]);

    // As the last kube-apiserver that stops leaves it.
    let emptied = json!({"metadata": slice["metadata"], "addressType": "IPv4"});
    let put = http::Request::put(path).body(crate::fixture::body(emptied.to_string())).unwrap();
    assert_eq!(member.send(&root(), put).await.code, 200);
    let filled = start([192, 0, 2, 3]).await.get(&root(), path).await.body;
    assert_eq!(filled["ports"], slice["ports"]);
    assert_eq!(filled["endpoints"][0]["addresses"][0], "192.0.2.3");
}

#[tokio::test]
async fn a_start_takes_back_the_wide_rights_of_earlier_releases() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let etcd = FakeEtcd::new();
    let earlier = Member::start(&etcd).await;
    let default = |name: &str| json!({"name": name, "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"}});
    let rules = json!([{"verbs": ["delete"], "apiGroups": ["*"], "resources": ["*"]}]);
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "binnacle:controllers"});
    let subjects = json!([{"kind": "User", "name": "system:kube-controller-manager"}]);
    let objects = [
        ("clusterroles", json!({"metadata": default("binnacle:controllers"), "rules": rules})),
        ("clusterroles", json!({"metadata": default("binnacle:aggregate-to-view"), "rules": rules})),
        (
            "clusterrolebindings",
            json!({"metadata": default("binnacle:controllers"), "roleRef": role, "subjects": subjects}),
        ),
    ];
    for (plural, object) in &objects {
        let made = earlier.post(&root(), &format!("{RBAC}/{plural}"), object).await;
        assert_eq!(made.code, 201, "{}", made.body);
    }
    drop(earlier);
    let member = Member::start(&etcd).await;
    for (plural, object) in &objects {
        let path = format!("{RBAC}/{plural}/{}", object["metadata"]["name"].as_str().unwrap());
        assert_eq!(member.get(&root(), &path).await.code, 404, "{path}");
    }
}
