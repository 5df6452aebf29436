"""The groups apps, batch, autoscaling and policy."""

from compare.area import Area
from compare.seeds.common import (
    CLAIM,
    CONDITION,
    CONTAINER,
    LABELS,
    MATCH,
    NODE_SELECTOR,
    OBSERVED,
    REF,
    SCALE,
    SELECTOR,
    TIME,
    TOLERATION,
    UID,
    D,
    each,
    template,
)
from compare.servers import MERGE
from compare.session import Session, dry
from compare.values import MISSING, Json

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def workloads() -> None:
    seed(
        "deployment",
        "apps/v1 Deployment",
        D(
            spec=D(
                replicas=2,
                selector=MATCH,
                template=template(),
                minReadySeconds=5,
                revisionHistoryLimit=3,
                paused=True,
                progressDeadlineSeconds=60,
                strategy=D(type="RollingUpdate", rollingUpdate=D(maxSurge=0, maxUnavailable="25%")),
            )
        ),
        status=D(
            status=D(
                replicas=2,
                updatedReplicas=1,
                readyReplicas=1,
                availableReplicas=1,
                unavailableReplicas=1,
                terminatingReplicas=1,
                observedGeneration=1,
                collisionCount=1,
                conditions=[CONDITION],
            )
        ),
        scale=SCALE,
    )
    seed(
        "daemonset",
        "apps/v1 DaemonSet",
        D(
            spec=D(
                selector=MATCH,
                template=template(),
                minReadySeconds=5,
                revisionHistoryLimit=3,
                updateStrategy=D(type="RollingUpdate", rollingUpdate=D(maxSurge=1, maxUnavailable=0)),
            )
        ),
        status=D(
            status=D(
                currentNumberScheduled=2,
                numberMisscheduled=1,
                desiredNumberScheduled=2,
                numberReady=1,
                updatedNumberScheduled=1,
                numberAvailable=1,
                numberUnavailable=1,
                observedGeneration=1,
                collisionCount=1,
                conditions=[CONDITION],
            )
        ),
    )
    seed(
        "statefulset",
        "apps/v1 StatefulSet",
        D(
            spec=D(
                replicas=2,
                selector=MATCH,
                template=template(),
                serviceName="s",
                podManagementPolicy="Parallel",
                updateStrategy=D(type="RollingUpdate", rollingUpdate=D(partition=1, maxUnavailable=1)),
                ordinals=D(start=1),
                revisionHistoryLimit=3,
                minReadySeconds=5,
                volumeClaimTemplates=[D(metadata=D(name="data"), spec=CLAIM)],
                persistentVolumeClaimRetentionPolicy=D(whenDeleted="Delete", whenScaled="Retain"),
            )
        ),
        status=D(
            status=D(
                replicas=2,
                readyReplicas=1,
                currentReplicas=1,
                updatedReplicas=1,
                availableReplicas=1,
                currentRevision="a",
                updateRevision="b",
                observedGeneration=1,
                collisionCount=1,
                conditions=[CONDITION],
            )
        ),
        scale=SCALE,
    )
    seed("revision", "apps/v1 ControllerRevision", D(revision=1, data=D(a="b")))
    never = template(restartPolicy="Never")
    seed(
        "job",
        "batch/v1 Job",
        D(
            spec=D(
                template=never,
                parallelism=2,
                completions=3,
                activeDeadlineSeconds=60,
                backoffLimit=2,
                ttlSecondsAfterFinished=60,
                podReplacementPolicy="Failed",
                managedBy="example.com/mine",
            )
        ),
        status=D(
            status=D(
                active=2,
                ready=1,
                terminating=1,
                succeeded=1,
                failed=1,
                startTime=TIME,
                uncountedTerminatedPods=D(succeeded=["u1"], failed=["u2"]),
            )
        ),
    )
    done = [D(CONDITION, type="SuccessCriteriaMet"), D(CONDITION, type="Complete")]
    seed(
        "job-manual",
        "batch/v1 Job",
        D(spec=D(template=never, manualSelector=True, selector=MATCH)),
        status=D(status=D(succeeded=1, startTime=TIME, completionTime="2020-01-03T00:00:00Z", conditions=done)),
    )
    seed(
        "job-suspended",
        "batch/v1 Job",
        D(
            spec=D(
                suspend=True,
                template=template(restartPolicy="OnFailure", nodeSelector=D(zone="a"), tolerations=[TOLERATION]),
            )
        ),
    )
    seed(
        "job-indexed",
        "batch/v1 Job",
        D(
            spec=D(
                template=never,
                completionMode="Indexed",
                completions=5,
                parallelism=5,
                backoffLimitPerIndex=1,
                maxFailedIndexes=2,
                successPolicy=D(rules=[D(succeededIndexes="0-2", succeededCount=2)]),
                podFailurePolicy=D(
                    rules=[
                        D(action="FailIndex", onExitCodes=D(containerName="c", operator="In", values=[1, 2])),
                        D(action="Ignore", onPodConditions=[D(type="DisruptionTarget", status="True")]),
                    ]
                ),
            )
        ),
        status=D(status=D(startTime=TIME, completedIndexes="0-1", failedIndexes="3", succeeded=2, failed=1)),
    )
    seed(
        "cronjob",
        "batch/v1 CronJob",
        D(
            spec=D(
                schedule="*/5 * * * *",
                timeZone="Etc/UTC",
                concurrencyPolicy="Forbid",
                startingDeadlineSeconds=10,
                suspend=True,
                successfulJobsHistoryLimit=1,
                failedJobsHistoryLimit=1,
                jobTemplate=D(metadata=D(labels=LABELS), spec=D(template=never)),
            )
        ),
        status=D(status=D(active=[D(REF, kind="Job")], lastScheduleTime=TIME)),
    )
    target = D(apiVersion="apps/v1", kind="Deployment", name="d")
    metric = D(name="m", selector=MATCH)
    average = D(type="AverageValue", averageValue="1")
    rules = D(
        stabilizationWindowSeconds=10,
        selectPolicy="Max",
        tolerance="50m",
        policies=[D(type="Pods", value=1, periodSeconds=10)],
    )
    seed(
        "autoscaler",
        "autoscaling/v2 HorizontalPodAutoscaler",
        D(
            spec=D(
                scaleTargetRef=target,
                minReplicas=1,
                maxReplicas=3,
                behavior=D(scaleUp=rules, scaleDown=rules),
                metrics=[
                    D(type="Resource", resource=D(name="cpu", target=D(type="Utilization", averageUtilization=50))),
                    D(type="ContainerResource", containerResource=D(name="cpu", container="c", target=average)),
                    D(type="Pods", pods=D(metric=metric, target=average)),
                    D(
                        type="Object",
                        object=D(describedObject=target, metric=metric, target=D(type="Value", value="1")),
                    ),
                    D(type="External", external=D(metric=metric, target=average)),
                ],
            )
        ),
        status=D(
            status=D(
                currentReplicas=1,
                desiredReplicas=2,
                observedGeneration=1,
                conditions=[CONDITION],
                currentMetrics=[D(type="Resource", resource=D(name="cpu", current=D(averageValue="1")))],
            )
        ),
    )
    seed(
        "autoscaler-v1",
        "autoscaling/v1 HorizontalPodAutoscaler",
        D(spec=D(scaleTargetRef=target, minReplicas=1, maxReplicas=3, targetCPUUtilizationPercentage=50)),
        status=D(status=D(currentReplicas=1, desiredReplicas=2, currentCPUUtilizationPercentage=10)),
    )
    seed(
        "budget",
        "policy/v1 PodDisruptionBudget",
        D(spec=D(minAvailable="50%", selector=SELECTOR, unhealthyPodEvictionPolicy="AlwaysAllow")),
        status=D(
            status=D(
                disruptionsAllowed=1,
                currentHealthy=2,
                desiredHealthy=1,
                expectedPods=2,
                disruptedPods=D(p=TIME),
                conditions=[OBSERVED],
            )
        ),
    )


workloads()


BAD_SELECTOR = {"spec.selector.matchExpressions": [D(key="a", operator="Near")], "spec.template.spec.containers": []}
POD = "spec.template.spec"
HIDDEN = {f"{POD}.containers[0].env": [D(name="A", value="1"), D(name="A", value="2")]}


def apps_cases() -> None:
    example(
        "replicaset",
        "apps/v1 ReplicaSet",
        D(spec=D(selector=MATCH, template=template())),
        status=D(status=D(replicas=2, fullyLabeledReplicas=1, readyReplicas=1, availableReplicas=1)),
        scale=SCALE,
    )
    for label in ("deployment", "daemonset", "statefulset", "replicaset"):
        for phase in ("create", "update"):
            cases(
                label,
                phase,
                BAD_SELECTOR,
                HIDDEN,
                *each("spec.selector", MISSING, {}, D(matchLabels=D(app="b"))),
                {f"{POD}.restartPolicy": "Never", f"{POD}.activeDeadlineSeconds": 5, "spec.minReadySeconds": -1},
                {"spec.template.metadata.labels[Bad Key!]": "a", "spec.template.metadata.annotations[Bad Key!]": "a"},
                {"spec.revisionHistoryLimit": -1},
            )
        cases(label, "create", *each("metadata.name", "a.b", "a" * 64, "a." + "b" * 64))
        cases(label, "status", {"status.availableReplicas": 9, "status.readyReplicas": 3})
    cases("replicaset", "status", {"status.fullyLabeledReplicas": 3, "status.terminatingReplicas": -1})
    cases("replicaset", "scale", {"metadata.labels[Bad Key!]": "a"}, {"metadata.uid": "other"}, {"spec.replicas": -1})
    for label in ("deployment", "daemonset", "statefulset"):
        cases(label, "status-again", *each("status.collisionCount", 0, MISSING))
        cases(label, "status", {"status.updatedReplicas": 3, "status.currentReplicas": 3})
    rolling = "spec.strategy.rollingUpdate"
    cases(
        "deployment",
        "create",
        *each(f"{rolling}.maxUnavailable", "0%", "00%", "+5%", "9" * 30 + "%", "5", "0"),
        *each("spec.strategy", D(type="Recreate", rollingUpdate={}), D(type="Other", rollingUpdate={})),
        *each("metadata.annotations[deprecated.deployment.rollback.to]", "", "+07", "-1", "x"),
    )
    cases(
        "daemonset",
        "create",
        *each("spec.updateStrategy", D(type="OnDelete", rollingUpdate={}), D(rollingUpdate=D(maxSurge="101%"))),
        *each("metadata.annotations[deprecated.daemonset.template.generation]", "7", "-1", "x"),
    )
    claim = "spec.volumeClaimTemplates[0]"
    fraction = {f"{claim}.spec.resources": D(requests=D(storage="1500m"), limits=D(storage="2500m"))}
    cases(
        "statefulset",
        "create",
        fraction,
        {f"{POD}.hostname": "Bad Name!", f"{POD}.subdomain": "Bad Name!"},
        {"spec.volumeClaimTemplates[1]": D(metadata=D(name="data"), spec=CLAIM)},
        {"spec.updateStrategy": D(type="OnDelete", rollingUpdate={})},
    )
    cases("statefulset", "update", {"spec.serviceName": "Bad Name!"}, {f"{claim}.spec.accessModes": []})
    example(
        "statefulset-fraction",
        "apps/v1 StatefulSet",
        D(
            spec=D(
                selector=MATCH,
                template=template(),
                volumeClaimTemplates=[D(metadata=D(name="a"), spec=D(CLAIM, resources=D(requests=D(storage="1500m"))))],
            )
        ),
    )
    cases("statefulset-fraction", "update", {"metadata.labels": LABELS})
    cases("revision", "create", *each("data", None, [1], "text"))
    cases("revision", "update", *each("data", MISSING, [1]))


def holds(*types: str) -> list[Json]:
    return [D(CONDITION, type=name) for name in types]


def job_cases() -> None:
    cases(
        "job",
        "create",
        *each("spec.completionMode", "", "Other"),
        *each("spec.podReplacementPolicy", "", "Other"),
        *each("spec.managedBy", "", "example.com/" + "a" * 60),
        {"spec.completionMode": "Other", "spec.backoffLimitPerIndex": 1},
        {"spec.backoffLimitPerIndex": 1, "spec.maxFailedIndexes": 1, "spec.successPolicy": {}},
        {"spec.selector": D(matchLabels=D(a="b")), "spec.template.metadata.labels[job-name]": "other"},
        {"metadata.name": "a.b"},
        {"metadata.labels": LABELS},
        {"spec.template.metadata": MISSING},
    )
    cases("job-manual", "create", *each("spec.selector", {}, MISSING), BAD_SELECTOR)
    cases("job", "update", {"spec.template.metadata.labels[job-name]": MISSING}, {"spec.backoffLimit": -1})
    rule, success = "spec.podFailurePolicy.rules", "spec.successPolicy.rules"
    many = {"spec.completions": 100_001, "spec.parallelism": 10_001}
    cases(
        "job-indexed",
        "create",
        {**many, "spec.maxFailedIndexes": MISSING},
        {**many, "spec.maxFailedIndexes": 100_001},
        {**many, "spec.maxFailedIndexes": MISSING, "spec.backoffLimitPerIndex": MISSING, rule: []},
        {"spec.completions": MISSING, "spec.successPolicy": MISSING},
        {"metadata.name": "a" * 62},
        {f"{POD}.restartPolicy": "OnFailure", "spec.podReplacementPolicy": "TerminatingOrFailed"},
        {rule: [D(action="Count", onPodConditions=[D(type="A")] * 21)] * 21},
        {f"{rule}[0].onPodConditions": [D(type="A")], f"{rule}[1].onPodConditions": []},
        *each(f"{rule}[0].onExitCodes.values", list(range(256)), [2, 1, 1], MISSING),
        *each(success, [D(succeededCount=1)] * 21, [{}], [D(succeededIndexes="", succeededCount=1)]),
        *each(f"{success}[0].succeededIndexes", "1-2-3", "2-1", "3,1", "0-5", "0-x", "0" * 65537),
    )
    cases("job-indexed", "update", {"spec.completions": 6}, {"spec.completions": 6, "spec.parallelism": 6})
    cases("job-indexed", "status", *each("status.failedIndexes", "1", "1-1", "x,0", "", "7"))
    nodes = D(nodeAffinity=D(requiredDuringSchedulingIgnoredDuringExecution=NODE_SELECTOR))
    cases(
        "job-suspended",
        "update",
        *each(f"{POD}.affinity", nodes, {}, D(podAffinity={})),
        {f"{POD}.containers[0].resources": D(requests=D(cpu="1")), f"{POD}.schedulingGates": [D(name="a")]},
        {f"{POD}.containers[1]": D(CONTAINER, name="d")},
        {"spec.template.metadata.annotations": LABELS, "spec.template.metadata.name": "n"},
    )
    cases(
        "job",
        "status",
        *each(
            "status.conditions",
            holds("Complete", "Failed"),
            holds("Complete", "FailureTarget", "SuccessCriteriaMet"),
            holds("Failed", "SuccessCriteriaMet"),
        ),
        {"status.conditions": holds("Failed", "FailureTarget"), "status.startTime": MISSING},
        {"status.completionTime": "2019-01-01T00:00:00Z", "status.completedIndexes": "0", "status.failedIndexes": ""},
        {"status.uncountedTerminatedPods": D(succeeded=["", "a", "a"], failed=["", "a"]), "status.ready": 3},
    )
    cases("job-indexed", "status", {"status.conditions": holds("Complete")})
    cases("job", "status-again", {"status.failed": 0, "status.succeeded": 0, "status.startTime": MISSING})
    cases("job-manual", "status-again", {"status.conditions": []}, {"status.completionTime": "2020-01-04T00:00:00Z"})
    cases(
        "cronjob",
        "create",
        *each("spec.schedule", "TZ=UTC * * * * *", "CRON_TZ=UTC", "@every 1h", "@often", "60 * * * *", "* * * *"),
        *each("spec.timeZone", "", "Local", "local", "Nowhere/Town", "../UTC", "-a"),
        *each("metadata.name", "a" * 53, "a.b"),
        {"spec.jobTemplate.spec.selector": MATCH, "spec.jobTemplate.spec.manualSelector": True},
        {
            "spec.jobTemplate.spec.completionMode": "Indexed",
            "spec.jobTemplate.spec.completions": 100_001,
            "spec.jobTemplate.spec.parallelism": 10_001,
        },
    )


def autoscaler_cases() -> None:
    target, note = "spec.scaleTargetRef", "metadata.annotations[autoscaling.alpha.kubernetes.io/"
    cases(
        "autoscaler",
        "create",
        *each(f"{target}.apiVersion", "v1", "", "/", "/v1", "apps/", "a/b/c"),
        *each("spec.metrics[3].object.describedObject.apiVersion", "", "a/b/c"),
        {target: D(kind="ReplicationController", name="a")},
        {"spec.minReplicas": 0, "spec.metrics": MISSING},
        {"spec.metrics[0].pods": {}},
        {"spec.metrics[0].pods": {}, "spec.metrics[0].type": "Other"},
        {
            "spec.metrics[0].resource.target.averageValue": "1",
            "spec.metrics[1].containerResource.target.averageUtilization": 1,
        },
        {"spec.metrics[4].external.target.value": "1"},
        {f"{note}metrics]": "[]", f"{note}scale-up-tolerance]": "1"},
    )
    cases(
        "autoscaler-v1",
        "create",
        *each(
            f"{note}metrics]",
            "no JSON",
            '[{"type":"Pods","pods":{"metricName":7}}]',
            '[{"type":"Pods","pods":{"metricName":"m"}}]',
            '[{"type":"External","external":{"metricName":"m","targetValue":"1000m"}}]',
            '[{"type":"Resource","resource":{"name":"cpu","targetAverageUtilization":7}}]',
            '[{"type":"Object","object":{"target":{"name":"n","kind":"K"},"metricName":"m","averageValue":"1"}}]',
        ),
        *each(
            f"{note}behavior]",
            "{}",
            '{"ScaleUp":{}}',
            '{"scaleDown":{"policies":[{"type":"Pods","value":1,"periodSeconds":1}]}}',
        ),
    )


def budget_cases() -> None:
    marker = D(key="pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match", operator="Exists")
    cases(
        "budget",
        "create",
        {"spec.maxUnavailable": 1},
        {"spec.selector": D(matchExpressions=[marker])},
        {"spec.selector.matchExpressions[1]": marker},
        {"metadata.name": "Any Name", "metadata.finalizers": ["plain"]},
    )
    cases("budget", "status", {"status.conditions[0].reason": "a" * 1025, "status.conditions[0].message": "a" * 32769})


@area.script
def autoscaler_versions(session: Session) -> None:
    """What version 2 has stored, as version 1 shows it and writes it back."""
    body = area.seeds["autoscaler"].body
    url = session.create(body)
    metric = D(name="m<", selector=SELECTOR)
    current = [
        D(type="Resource", resource=D(name="cpu", current=D(averageUtilization=1))),
        D(type="Resource", resource=D(name="cpu", current=D(averageUtilization=2, averageValue="1"))),
        D(type="Pods", pods=D(metric=metric, current={})),
        D(type="External", external=D(metric=metric, current=D(averageValue="1"))),
        D(type="Object", object=D(metric=metric, describedObject=D(name="n", kind="K"), current={})),
    ]
    session.update(f"{url}/status", {"status.currentMetrics": current, "status.conditions": [CONDITION]})
    old = url.replace("/v2/", "/v1/")
    session.update(old, {"spec.maxReplicas": 4})
    session.update(f"{old}/status", {"status.currentReplicas": 3})
    session.read(url)


@area.script
def scale_of_another_object(session: Session) -> None:
    for label in ("deployment", "statefulset", "replicaset"):
        url = session.create(area.seeds[label].body)
        session.send(label, "PATCH", dry(f"{url}/scale"), D(metadata=D(uid=UID)), MERGE)


@area.script
def deleted_jobs(session: Session) -> None:
    url = session.collection(area.seeds["job"].body)
    session.send("without a policy", "DELETE", url)
    session.send("with a policy", "DELETE", url, D(propagationPolicy="Background"))


@area.script
def resumed_job(session: Session) -> None:
    url = session.create(area.seeds["job-suspended"].body)
    placement = {f"{POD}.nodeSelector": D(zone="b")}
    session.update(f"{url}/status", {"status.startTime": TIME})
    session.try_update(url, placement)
    session.update(f"{url}/status", {"status.conditions": holds("Suspended")})
    session.try_update(url, placement)
    session.update(url, {"spec.suspend": False})
    later = {"status.startTime": "2020-02-02T00:00:00Z"}
    session.try_update(f"{url}/status", later, {**later, "status.conditions[0].status": "False"})


apps_cases()
job_cases()
autoscaler_cases()
budget_cases()
