//! Objects whose stored value is damaged: nothing takes them for absent, and an administrator can delete them.

use apiserver::Config;
use serde_json::json;

use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Member, PODS, jiang, root};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const UNSAFE: &str = "?ignoreStoreReadErrorWithClusterBreakingPotential=true";

async fn create(member: &Member, path: &str, name: &str) -> u16 {
    member.post(&root(), path, &json!({"metadata": {"name": name}})).await.code
}

/// Writes into the store, and waits until the member has seen it.
async fn damage(etcd: &FakeEtcd, member: &Member, key: &str, value: &str) {
    etcd.put(&format!("/registry/{key}"), value);
    assert_eq!(member.get(&root(), "/api/v1/nodes").await.code, 200);
}

#[tokio::test]
async fn reads_that_would_contain_an_unreadable_object_fail_and_others_do_not() {
    for value in ["{damaged", "", "[]", "{}", "k8s\0junk", "k8s:enc:aescbc:v1:gone:x"] {
        let etcd = FakeEtcd::new();
        let running = Member::start(&etcd).await;
        for name in ["a", "ab"] {
            assert_eq!(create(&running, MAPS, name).await, 201);
        }
        damage(&etcd, &running, "configmaps/default/a", value).await;
        for member in [running, Member::start(&etcd).await] {
            for (path, code) in [
                (MAPS.to_owned(), 500),
                (format!("{MAPS}?resourceVersion=0"), 500),
                (format!("{MAPS}?limit=1"), 500),
                (format!("{MAPS}?watch=true"), 500),
                (format!("{MAPS}/a"), 500),
                (format!("{MAPS}/a?resourceVersion=0"), 500),
                ("/api/v1/configmaps".to_owned(), 500),
                (format!("{MAPS}/ab"), 200),
                (format!("{MAPS}?fieldSelector=metadata.name%3Dab"), 200),
                ("/api/v1/namespaces/kube-public/configmaps".to_owned(), 200),
                ("/readyz".to_owned(), 200),
            ] {
                let answer = member.get(&root(), &path).await;
                assert_eq!(answer.code, code, "{value:?} {path}: {}", answer.body);
                assert!(code == 200 || answer.message().contains("/registry/configmaps/default/a"));
            }
            assert_eq!(member.delete(&root(), MAPS).await.code, 500);
        }
    }
}

#[tokio::test]
async fn only_the_unsafe_option_with_its_own_verb_deletes_an_unreadable_object() {
    let etcd = FakeEtcd::new();
    let member = Member::start(&etcd).await;
    for name in ["damaged", "whole"] {
        assert_eq!(create(&member, MAPS, name).await, 201);
    }
    damage(&etcd, &member, "configmaps/default/damaged", "{").await;
    member.role("deleter", "", "configmaps", &["delete"]).await;
    member.bind(&root(), "deleter", "jiang").await;
    let plain = member.delete(&root(), &format!("{MAPS}/damaged")).await;
    assert!(plain.code == 500 && plain.message().contains(&UNSAFE[1..]), "{}", plain.body);
    for (user, path, code) in [
        (jiang(), format!("{MAPS}/damaged{UNSAFE}"), 403),
        (root(), format!("{MAPS}/whole{UNSAFE}"), 422),
        (root(), format!("{MAPS}{UNSAFE}"), 422),
        (root(), format!("{MAPS}/damaged{UNSAFE}&dryRun=All"), 422),
        (root(), format!("{MAPS}/damaged{UNSAFE}"), 200),
    ] {
        assert_eq!(member.delete(&user, &path).await.code, code, "{path}");
    }
    assert_eq!(etcd.value("/registry/configmaps/default/damaged"), None);
    assert_eq!(member.get(&root(), MAPS).await.body["items"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn a_damaged_policy_goes_on_refusing_and_the_server_is_not_ready() {
    let wrong_type =
        r#"{"kind":"ValidatingAdmissionPolicy","metadata":{"name":"p"},"spec":{"validations":5}}"#;
    for value in ["{damaged", wrong_type] {
        let etcd = FakeEtcd::new();
        let running = Member::start(&etcd).await;
        let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["configmaps"]});
        for (plural, spec) in [
            (
                "policies",
                json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]}),
            ),
            ("policybindings", json!({"policyName": "p", "validationActions": ["Deny"]})),
        ] {
            let (path, object) = (
                format!("{ADMISSION}/validatingadmission{plural}"),
                json!({"metadata": {"name": "p"}, "spec": spec}),
            );
            assert_eq!(running.post(&root(), &path, &object).await.code, 201);
        }
        damage(&etcd, &running, "validatingadmissionpolicies/p", value).await;
        let restarted = Member::start(&etcd).await;
        // Without the last readable version it is unknown what the policy matches.
        for (member, map, secret) in [(&running, 422, 201), (&restarted, 500, 500)] {
            assert_eq!(create(member, MAPS, "m").await, map);
            assert_eq!(create(member, "/api/v1/namespaces/default/secrets", "s").await, secret);
            assert_eq!(member.get(&root(), "/readyz/informer-sync").await.code, 500);
            assert_eq!(member.get(&root(), "/livez").await.code, 200);
        }
        let path = format!("{ADMISSION}/validatingadmissionpolicies/p{UNSAFE}");
        assert_eq!(restarted.delete(&root(), &path).await.code, 200);
        assert_eq!(create(&restarted, MAPS, "m").await, 201);
        assert_eq!(restarted.get(&root(), "/readyz").await.code, 200);
    }
}

#[tokio::test]
async fn an_unreadable_quota_closes_only_its_namespace() {
    let etcd = FakeEtcd::new();
    let member = Member::start(&etcd).await;
    damage(&etcd, &member, "resourcequotas/default/q", "{").await;
    assert_eq!(create(&member, MAPS, "m").await, 500);
    assert_eq!(create(&member, "/api/v1/namespaces/kube-public/configmaps", "m").await, 201);
}

#[tokio::test]
async fn an_unreadable_binding_grants_nothing() {
    let etcd = FakeEtcd::new();
    let member = Member::start(&etcd).await;
    member.role("reader", "", "pods", &["list"]).await;
    member.bind(&root(), "reader", "jiang").await;
    assert_eq!(member.get(&jiang(), PODS).await.code, 200);
    damage(&etcd, &member, "rolebindings/default/reader", "{").await;
    assert_eq!(member.get(&jiang(), PODS).await.code, 403);
}

#[tokio::test]
async fn the_server_starts_although_default_objects_are_unreadable() {
    let etcd = FakeEtcd::new();
    drop(Member::start(&etcd).await);
    for key in ["namespaces/kube-public", "clusterroles/view", "services/specs/default/kubernetes"] {
        etcd.put(&format!("/registry/{key}"), "{");
    }
    let member = Member::start_with(&etcd, Config::default()).await;
    assert_eq!(member.delete(&root(), &format!("/api/v1/namespaces/kube-public{UNSAFE}")).await.code, 200);
}

#[tokio::test(start_paused = true)]
async fn a_server_whose_feed_stays_interrupted_is_not_ready() {
    let etcd = FakeEtcd::new();
    let member = Member::start(&etcd).await;
    for (cut_watches, code) in [(true, 500), (false, 200)] {
        etcd.with_faults(|faults| faults.cut_watches = cut_watches);
        tokio::time::sleep(std::time::Duration::from_secs(10)).await;
        assert_eq!(member.get(&root(), "/readyz/informer-sync").await.code, code);
    }
}
