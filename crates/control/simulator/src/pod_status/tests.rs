//! The lives of single pods. tests/clients/pod_lives.py compares them with a real kubelet.

use super::*;

/// Runs the pod until its status no longer changes, at most ten steps: `0 Running ready; 1 Succeeded`.
fn life(mut pod: Value) -> String {
    let mut now = Now::default();
    let mut shown = Vec::new();
    for _ in 0..10 {
        let step = next(Pod::of(&pod), &["10.0.0.1".to_owned()], &["10.64.1.2".to_owned()], now);
        match step.update {
            Update::Status(status) if !Pod::of(&pod).has_status(&status) => {
                pod["status"] = status;
                let restarts = Pod::of(&pod)
                    .status()
                    .container_statuses()
                    .first()
                    .map_or(0, |first| first.restart_count());
                let ready = if Pod::of(&pod).is_ready() { " ready" } else { "" };
                let restarts = if restarts > 0 { format!(" restarts={restarts}") } else { String::new() };
                shown.push(format!("{} {}{ready}{restarts}", now.wall_s, Pod::of(&pod).status().phase()));
            }
            Update::Gone => {
                shown.push(format!("{} gone", now.wall_s));
                break;
            }
            _ => {}
        }
        let Some(wake_s) = step.wake_s else { break };
        now.wall_s += wake_s;
    }
    shown.join("; ")
}

fn pod(policy: &str, annotations: &[(&str, &str)]) -> Value {
    let annotations: serde_json::Map<String, Value> = annotations
        .iter()
        .map(|(key, value)| (format!("simulation.binnacle.dev/{key}"), json!(value)))
        .collect();
    json!({"metadata": {"name": "a", "uid": "u", "generation": 1, "annotations": annotations},
           "spec": {"restartPolicy": policy, "containers": [{"name": "a", "image": "i"}], "initContainers": [{"name": "b"}]},
           "status": {"phase": "Pending", "qosClass": "BestEffort"}})
}

#[test]
fn pods_run_and_end_as_their_annotations_say() {
    for (policy, annotations, expected) in [
        ("Always", vec![], "0 Running ready"),
        ("Always", vec![("start-seconds", "5")], "0 Pending; 5 Running ready"),
        ("Always", vec![("ready", "false")], "0 Running"),
        ("Never", vec![("run-seconds", "3")], "0 Running ready; 3 Succeeded"),
        ("Never", vec![("run-seconds", "3"), ("exit-code", "2")], "0 Running ready; 3 Failed"),
        ("OnFailure", vec![("run-seconds", "3")], "0 Running ready; 3 Succeeded"),
        (
            "OnFailure",
            vec![("run-seconds", "3"), ("exit-code", "1")],
            "0 Running ready; 3 Running ready restarts=1; 6 Running restarts=1; 16 Running ready restarts=2; \
             19 Running restarts=2; 39 Running ready restarts=3; 42 Running restarts=3; 82 Running ready restarts=4; \
             85 Running restarts=4; 165 Running ready restarts=5",
        ),
    ] {
        assert_eq!(life(pod(policy, &annotations)), expected, "{policy} {annotations:?}");
    }
}

#[test]
fn a_jobs_pod_ends_after_a_second_and_a_deadline_ends_any() {
    let mut of_job = pod("Never", &[]);
    of_job["metadata"]["ownerReferences"] = json!([{"kind": "Job", "uid": "j", "controller": true}]);
    assert_eq!(life(of_job), "0 Running ready; 1 Succeeded");
    let mut hook = pod("Never", &[]);
    hook["metadata"]["annotations"] = json!({"helm.sh/hook": "test"});
    assert_eq!(life(hook), "0 Running ready; 1 Succeeded");
    let mut session = pod("Never", &[]);
    session["spec"]["containers"][0]["stdinOnce"] = json!(true);
    assert_eq!(life(session), "0 Running ready; 1 Succeeded");
    let mut limited = pod("Always", &[]);
    limited["spec"]["activeDeadlineSeconds"] = json!(7);
    assert_eq!(life(limited), "0 Running ready; 7 Failed");
}

#[test]
fn a_deleted_pod_shows_its_end_before_it_goes() {
    let mut deleted = pod("Always", &[]);
    deleted["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:30Z");
    deleted["metadata"]["deletionGracePeriodSeconds"] = json!(30);
    assert_eq!(life(deleted.clone()), "0 Failed");

    deleted["status"]["phase"] = json!("Failed");
    assert_eq!(life(deleted), "0 gone");
}

#[test]
fn a_pod_of_a_real_kubelet_stays_as_it_is_but_can_be_debugged() {
    let mut copied = pod("Always", &[]);
    let crashing = json!({"name": "a", "containerID": "containerd://1", "state": {"waiting": {"reason": "CrashLoopBackOff"}}});
    copied["status"] =
        json!({"phase": "Running", "startTime": "1970-01-01T00:00:00Z", "containerStatuses": [crashing]});
    assert_eq!(life(copied.clone()), "");
    let mut healed = copied.clone();
    healed["metadata"]["annotations"] = json!({READY: "true"});
    assert_eq!(life(healed), "0 Running ready restarts=1");
    for mut pod in [copied, pod("Always", &[])] {
        pod["spec"]["ephemeralContainers"] = json!([{"name": "debug", "image": "i"}]);
        let Update::Status(status) = next(Pod::of(&pod), &[], &[], Now::default()).update else {
            panic!("no status")
        };
        assert!(status["ephemeralContainerStatuses"][0]["state"]["running"].is_object(), "{status}");
    }
}

#[test]
fn a_pod_of_a_real_kubelet_gets_ready_again_after_a_setting_and_after_a_failure_of_its_node() {
    let since = "1970-01-01T00:00:00Z";
    let container = json!({"name": "a", "containerID": "containerd://1", "ready": true,
        "state": {"running": {"startedAt": since}}});
    let conditions =
        json!([{"type": "ContainersReady", "status": "True"}, {"type": "Ready", "status": "False"}]);
    let mut copied = pod("Always", &[("ready", "false")]);
    copied["status"] = json!({"phase": "Running", "startTime": since, "containerStatuses": [container], "conditions": conditions});
    let Update::Status(unready) = next(Pod::of(&copied), &[], &[], Now::default()).update else {
        panic!("no status")
    };
    copied["metadata"]["annotations"] = json!({});
    assert_eq!(life(copied.clone()), "0 Running ready");
    copied["status"] = unready;
    assert_eq!(life(copied), "0 Running ready");
}

#[test]
fn a_running_pod_shows_what_kubelets_show() {
    let Update::Status(status) = next(
        Pod::of(&pod("Always", &[])),
        &["10.0.0.1".to_owned()],
        &["10.64.1.2".to_owned()],
        Now::default(),
    )
    .update
    else {
        panic!("no status")
    };
    assert_eq!(
        (&status["podIP"], &status["hostIP"], &status["qosClass"]),
        (&json!("10.64.1.2"), &json!("10.0.0.1"), &json!("BestEffort"))
    );
    assert_eq!(status["initContainerStatuses"][0]["state"]["terminated"]["reason"], "Completed");
    assert_eq!(status["observedGeneration"], 1);
    assert!(
        status["conditions"]
            .as_array()
            .unwrap()
            .iter()
            .all(|condition| condition["status"] == "True" && condition["observedGeneration"] == 1)
    );
}
