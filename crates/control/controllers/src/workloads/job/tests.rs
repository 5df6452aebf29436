//! Tests of jobs and cron jobs in a simulated cluster.

use apimachinery::Value;
use apimachinery::views::batchv1::{CronJob, Job};
use apimachinery::views::corev1::Pod;
use reconciler::prelude::*;
use serde_json::json;

use crate::test_cluster::TestCluster;

fn job(spec: Value, annotations: Value) -> Value {
    let mut job = json!({"metadata": {"name": "work"}, "spec": {"template": {
        "metadata": {"annotations": annotations},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "work:1"}]}}}});
    for (field, value) in spec.as_object().unwrap() {
        job["spec"][field] = value.clone();
    }
    job
}

/// The result of the job: conditions and counters.
fn outcome(cluster: &TestCluster) -> String {
    let work = cluster.get::<Job>("work");
    let conditions = work.status().conditions().iter().filter(|condition| condition.status() == "True");
    let conditions: Vec<&str> = conditions.map(|condition| condition.type_()).collect();
    let status = work.status();
    format!("{} succeeded={} failed={}", conditions.join(" "), status.succeeded(), status.failed())
}

#[test]
fn jobs_end_as_their_pods_do() {
    let fails = json!({"simulation.binnacle.dev/exit-code": "3"});
    let policy = json!({"rules": [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [3]}}]});
    for (spec, annotations, expected) in [
        (json!({}), json!({}), "SuccessCriteriaMet Complete succeeded=1 failed=0"),
        (
            json!({"completions": 5, "parallelism": 2}),
            json!({}),
            "SuccessCriteriaMet Complete succeeded=5 failed=0",
        ),
        (
            json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed"}),
            json!({}),
            "SuccessCriteriaMet Complete succeeded=3 failed=0",
        ),
        (
            json!({"completions": i32::MAX, "parallelism": 1, "completionMode": "Indexed", "successPolicy": {
                "rules": [{"succeededIndexes": "0-2147483646", "succeededCount": 2}]}}),
            json!({}),
            "SuccessCriteriaMet Complete succeeded=2 failed=0",
        ),
        (json!({"backoffLimit": 2}), fails.clone(), "FailureTarget Failed succeeded=0 failed=3"),
        (json!({"podFailurePolicy": policy}), fails.clone(), "FailureTarget Failed succeeded=0 failed=1"),
        (
            json!({"activeDeadlineSeconds": 5}),
            json!({"simulation.binnacle.dev/run-seconds": "1000"}),
            "FailureTarget Failed succeeded=0 failed=1",
        ),
        (json!({"activeDeadlineSeconds": 0}), json!({}), "FailureTarget Failed succeeded=0 failed=0"),
        (
            json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed", "backoffLimitPerIndex": 1}),
            fails,
            "FailureTarget Failed succeeded=0 failed=4",
        ),
    ] {
        let mut cluster = TestCluster::new(2);
        cluster.create(Kind::Job, job(spec.clone(), annotations)).unwrap();
        cluster.wait_s(300);
        assert_eq!(outcome(&cluster), expected, "{spec}");
        let held = cluster.cache.all::<Pod>().filter(|pod| pod.meta().finalizers().next().is_some());
        assert_eq!(held.count(), 0, "{spec}: every pod was counted and let go");
    }
}

#[test]
fn a_suspended_job_waits_and_a_finished_one_goes_after_its_time() {
    let mut cluster = TestCluster::new(1);
    cluster
        .create(Kind::Job, job(json!({"suspend": true, "ttlSecondsAfterFinished": 30}), json!({})))
        .unwrap();
    cluster.wait_s(10);
    assert_eq!((cluster.pods().as_str(), outcome(&cluster).as_str()), ("", "Suspended succeeded=0 failed=0"));
    cluster.change(Kind::Job, "work", |work| work["spec"]["suspend"] = json!(false));
    cluster.wait_s(10);
    assert_eq!(outcome(&cluster), "SuccessCriteriaMet Complete succeeded=1 failed=0");
    cluster.wait_s(40);
    assert!(cluster.cache.get::<Job>("d", "work").is_none());
}

#[test]
fn pods_that_the_job_no_longer_wants_are_no_failures() {
    let runs = json!({"simulation.binnacle.dev/run-seconds": "1000"});
    let size = json!({"parallelism": 3, "completions": 3, "completionMode": "Indexed"});
    for (change, pods, expected) in [
        (json!({"suspend": true}), "", "Suspended succeeded=0 failed=0"),
        (json!({"parallelism": 1}), "1 Running work:1", " succeeded=0 failed=0"),
        (json!({"completions": 2, "parallelism": 2}), "2 Running work:1", " succeeded=0 failed=0"),
    ] {
        let mut cluster = TestCluster::new(2);
        cluster.create(Kind::Job, job(size.clone(), runs.clone())).unwrap();
        cluster.wait_s(5);
        cluster.change(Kind::Job, "work", |work| {
            for (field, value) in change.as_object().unwrap() {
                work["spec"][field] = value.clone();
            }
        });
        cluster.wait_s(5);
        assert_eq!((cluster.pods().as_str(), outcome(&cluster).as_str()), (pods, expected), "{change}");
        let index = |pod: Pod<'_>| pod.spec().hostname().to_owned();
        assert!(
            cluster.cache.all::<Pod>().all(|pod| index(pod) != "work-2" || change["completions"].is_null())
        );
    }
}

#[test]
fn a_cron_job_makes_a_job_for_each_time_and_keeps_a_few() {
    let mut cluster = TestCluster::new(1);
    let template = job(json!({}), json!({}));
    cluster
        .create(Kind::CronJob, json!({"metadata": {"name": "tick"}, "spec": {"schedule": "* * * * *", "successfulJobsHistoryLimit": 2,
            "jobTemplate": {"spec": template["spec"]}}}))
        .unwrap();
    cluster.wait_s(60 * 5 + 30);
    assert_eq!(cluster.cache.all::<Job>().count(), 2);
    assert_eq!(
        cluster
            .events
            .iter()
            .filter(|event| event.starts_with("SuccessfulCreate: Created job tick-"))
            .count(),
        5
    );
    let tick = cluster.get::<CronJob>("tick");
    assert!(
        !tick.status().last_schedule_time().text().is_empty()
            && !tick.status().last_successful_time().text().is_empty()
    );
}

#[test]
fn a_cron_job_does_not_start_beside_its_predecessor_if_that_is_forbidden() {
    for (policy, jobs) in [("Allow", 3), ("Forbid", 1), ("Replace", 1)] {
        let mut cluster = TestCluster::new(1);
        let template = job(json!({}), json!({"simulation.binnacle.dev/run-seconds": "100000"}));
        cluster
            .create(Kind::CronJob, json!({"metadata": {"name": "tick"}, "spec": {"schedule": "* * * * *", "concurrencyPolicy": policy,
                "jobTemplate": {"spec": template["spec"]}}}))
            .unwrap();
        cluster.wait_s(60 * 3);
        assert_eq!(cluster.cache.all::<Job>().count(), jobs, "{policy}");
    }
}

/// A cluster in which the job `work` has one pod that goes on running, and the name of that pod.
fn with_running_job() -> (TestCluster, String) {
    let mut cluster = TestCluster::new(1);
    cluster.create(Kind::Job, long_job()).unwrap();
    cluster.settle();
    let pod = cluster.cache.all::<Pod>().next().unwrap().meta().name().to_owned();
    (cluster, pod)
}

fn long_job() -> Value {
    job(json!({}), json!({"simulation.binnacle.dev/run-seconds": "100000"}))
}

#[test]
fn orphaned_pods_lose_the_tracking_finalizer_and_keep_running() {
    let (mut cluster, pod) = with_running_job();
    cluster.delete_and_orphan(Kind::Job, "work");
    cluster.settle();
    assert_eq!(cluster.get::<Pod>(&pod).meta().finalizers().count(), 0);
    assert_eq!(cluster.pods(), "1 Running work:1");
}

#[test]
fn the_pods_of_a_job_end_when_another_job_takes_its_name() {
    let (mut cluster, pod) = with_running_job();
    cluster.delete(Kind::Job, "work");
    cluster.create(Kind::Job, long_job()).unwrap();
    cluster.wait_s(60);
    assert!(cluster.cache.get::<Pod>("d", &pod).is_none());
    assert_eq!(cluster.pods(), "1 Running work:1");
}

#[test]
fn a_running_pod_stays_when_somebody_removes_its_finalizer() {
    let (mut cluster, pod) = with_running_job();
    let before = cluster.uids(Kind::Pod);
    cluster.change(Kind::Pod, &pod, |pod| pod["metadata"]["finalizers"] = json!([]));
    cluster.wait_s(60);
    assert_eq!(cluster.uids(Kind::Pod), before);
}

#[test]
fn a_deleted_pod_without_a_node_counts_as_failed() {
    let mut cluster = TestCluster::new(0);
    let spec = json!({"podReplacementPolicy": "Failed", "activeDeadlineSeconds": 5});
    cluster.create(Kind::Job, job(spec, json!({}))).unwrap();
    cluster.wait_s(60);
    assert_eq!(outcome(&cluster), "FailureTarget Failed succeeded=0 failed=1");
    assert_eq!(cluster.pods(), "");
}

#[test]
fn a_job_made_by_hand_from_a_cron_job_is_neither_replaced_nor_waited_for() {
    for policy in ["Replace", "Forbid"] {
        let mut cluster = TestCluster::new(1);
        let spec = json!({"schedule": "* * * * *", "concurrencyPolicy": policy, "jobTemplate": {"spec": long_job()["spec"]}});
        let cron =
            cluster.create(Kind::CronJob, json!({"metadata": {"name": "tick"}, "spec": spec})).unwrap();
        let mut manual = long_job();
        manual["metadata"]["ownerReferences"] = json!([CronJob::of(&cron).controller_ref()]);
        cluster.create(Kind::Job, manual).unwrap();
        cluster.wait_s(200);
        assert_eq!(cluster.cache.count(Kind::Job), 2, "{policy}");
        assert!(cluster.get::<Job>("work").meta().deletion_timestamp().is_none());
        let active = cluster.get::<CronJob>("tick").status().active();
        assert!(
            active.len() == 1 && active.iter().all(|job| job.name().starts_with("tick-")),
            "{policy}: {}",
            active.json()
        );
    }
}

#[test]
fn deleted_pods_count_towards_the_limit_of_their_index() {
    let mut cluster = TestCluster::new(1);
    let mut work = long_job();
    let spec = json!({"completionMode": "Indexed", "completions": 1, "backoffLimitPerIndex": 1, "podReplacementPolicy": "Failed"});
    spec.as_object().unwrap().iter().for_each(|(field, value)| work["spec"][field] = value.clone());
    cluster.create(Kind::Job, work).unwrap();
    for failures in ["0", "1"] {
        cluster.wait_s(100);
        let pod = cluster.cache.all::<Pod>().next().unwrap();
        let name = pod.meta().name().to_owned();
        assert_eq!(pod.meta().annotation(super::INDEX_FAILURES), Some(failures));
        cluster.change_status(Kind::Pod, &name, |pod| pod["status"]["phase"] = json!("Failed"));
        cluster.delete(Kind::Pod, &name);
    }
    cluster.wait_s(100);
    assert_eq!(outcome(&cluster), "FailureTarget Failed succeeded=0 failed=2");
}

#[test]
fn a_stored_job_without_a_selector_keeps_its_pod() {
    let (mut cluster, _) = with_running_job();
    let before = cluster.uids(Kind::Pod);
    cluster.change(Kind::Job, "work", |work| work["spec"]["selector"] = Value::Null);
    cluster.settle();
    assert_eq!(cluster.uids(Kind::Pod), before);
}
