//! Each check of the Pod Security Standards with a pod that passes and one that does not.

use serde_json::{Value, json};

use super::*;
use crate::plugins::pod_security::policy::{LATEST, Level, Standard, Version};

fn found(level: Level, version: Version, pod: &Value) -> Vec<String> {
    let violations = violations(Standard { level, version }, PodTemplateSpec::of(pod));
    violations.into_iter().map(|violation| format!("{} ({})", violation.what, violation.detail)).collect()
}

/// Fits level restricted, with `more` merged into its only container.
fn hardened(more: &Value) -> Value {
    let mut context = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
        "runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}});
    for (field, value) in more["securityContext"].as_object().into_iter().flatten() {
        context[field] = value.clone();
    }
    let mut container = json!({"name": "c", "image": "i"});
    for (field, value) in more.as_object().into_iter().flatten() {
        container[field] = value.clone();
    }
    container["securityContext"] = context;
    json!({"metadata": {}, "spec": {"containers": [container]}})
}

#[test]
fn a_plain_pod_is_baseline_and_not_restricted() {
    let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "c"}]}});
    assert!(found(Level::Baseline, LATEST, &pod).is_empty());
    assert_eq!(
        found(Level::Restricted, LATEST, &pod),
        [
            "allowPrivilegeEscalation != false (container \"c\" must set securityContext.allowPrivilegeEscalation=false)",
            "unrestricted capabilities (container \"c\" must set securityContext.capabilities.drop=[\"ALL\"])",
            "runAsNonRoot != true (pod or container \"c\" must set securityContext.runAsNonRoot=true)",
            "seccompProfile (pod or container \"c\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")",
        ]
    );
    assert_eq!(found(Level::Restricted, Version(7), &pod).len(), 1);
    let mut windows = pod;
    windows["spec"]["os"] = json!({"name": "windows"});
    assert_eq!(found(Level::Restricted, LATEST, &windows).len(), 1);
    assert!(found(Level::Restricted, LATEST, &hardened(&json!({}))).is_empty());
}

#[test]
fn each_check_words_its_violation_as_upstream_does() {
    let spec = |spec: Value| {
        let mut pod = hardened(&json!({}));
        for (field, value) in spec.as_object().unwrap() {
            pod["spec"][field] = value.clone();
        }
        pod
    };
    let context = |context: Value| hardened(&json!({"securityContext": context}));
    for (pod, expected) in [
        (
            spec(json!({"hostNetwork": true, "hostPID": true})),
            "host namespaces (hostNetwork=true, hostPID=true)",
        ),
        (
            context(json!({"capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN", "CHOWN"]}})),
            "unrestricted capabilities (container \"c\" must not include \"CHOWN\", \"NET_ADMIN\" in securityContext.capabilities.add)",
        ),
        (
            spec(
                json!({"volumes": [{"name": "a", "hostPath": {"path": "/"}}, {"name": "b", "nfs": {}}, {"name": "d", "emptyDir": {}}]}),
            ),
            "restricted volume types (volumes \"a\", \"b\" use restricted volume types \"hostPath\", \"nfs\")",
        ),
        (
            hardened(&json!({"ports": [{"hostPort": 80}, {"containerPort": 1}]})),
            "hostPort (container \"c\" uses hostPort 80)",
        ),
        (
            hardened(&json!({"livenessProbe": {"httpGet": {"host": "10.0.0.1"}}})),
            "probe or lifecycle host (container \"c\" uses probe or lifecycle host \"10.0.0.1\")",
        ),
        (
            context(json!({"privileged": true})),
            "privileged (container \"c\" must not set securityContext.privileged=true)",
        ),
        (
            context(json!({"procMount": "Unmasked"})),
            "procMount (container \"c\" must not set securityContext.procMount to \"Unmasked\")",
        ),
        (
            context(json!({"seLinuxOptions": {"type": "x", "user": "u"}})),
            "seLinuxOptions (container \"c\" set forbidden securityContext.seLinuxOptions: type \"x\"; user may not be set)",
        ),
        (
            context(json!({"seccompProfile": {"type": "Unconfined"}})),
            "seccompProfile (container \"c\" must not set securityContext.seccompProfile.type to \"Unconfined\")",
        ),
        (
            context(json!({"appArmorProfile": {"type": "Unconfined"}})),
            "forbidden AppArmor profile (container \"c\" must not set AppArmor profile type to \"Unconfined\")",
        ),
        (
            spec(
                json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax"}, {"name": "net.ipv4.tcp_rmem"}]}}),
            ),
            "forbidden sysctls (kernel.msgmax)",
        ),
        (
            spec(json!({"securityContext": {"windowsOptions": {"hostProcess": true}}})),
            "hostProcess (pod must not set securityContext.windowsOptions.hostProcess=true)",
        ),
        (
            spec(json!({"securityContext": {"runAsNonRoot": false}})),
            "runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false)",
        ),
        (context(json!({"runAsUser": 0})), "runAsUser=0 (container \"c\" must not set runAsUser=0)"),
    ] {
        assert_eq!(found(Level::Restricted, LATEST, &pod), [expected]);
    }
}

#[test]
fn versions_add_and_relax_checks() {
    let context = |context: Value| hardened(&json!({"securityContext": context}));
    let root_in_user_namespace = |mut pod: Value| {
        pod["spec"]["hostUsers"] = json!(false);
        pod
    };
    let mut annotated = hardened(&json!({}));
    annotated["metadata"]["annotations"] = json!({"seccomp.security.alpha.kubernetes.io/pod": "unconfined"});
    for (level, pod, old, new) in [
        (
            Level::Baseline,
            hardened(&json!({"livenessProbe": {"tcpSocket": {"host": "a"}}})),
            (33, 0),
            (34, 1),
        ),
        (
            Level::Baseline,
            context(json!({"seLinuxOptions": {"type": "container_engine_t"}})),
            (30, 1),
            (31, 0),
        ),
        (Level::Baseline, annotated, (18, 1), (19, 0)),
        (Level::Restricted, context(json!({"runAsUser": 0})), (22, 0), (23, 1)),
        (Level::Restricted, root_in_user_namespace(context(json!({"runAsUser": 0}))), (34, 1), (35, 0)),
        (
            Level::Baseline,
            root_in_user_namespace(context(json!({"procMount": "Unmasked"}))),
            (34, 1),
            (35, 0),
        ),
        (
            Level::Restricted,
            root_in_user_namespace(context(json!({"procMount": "Unmasked"}))),
            (34, 1),
            (35, 1),
        ),
    ] {
        for (version, count) in [old, new] {
            assert_eq!(found(level, Version(version), &pod).len(), count, "{version} {pod}");
        }
    }
}
