"""The groups apps, batch, autoscaling and policy."""

from compare.area import Area
from compare.seeds.common import (
    CLAIM,
    CONDITION,
    LABELS,
    MATCH,
    OBSERVED,
    REF,
    SCALE,
    SELECTOR,
    TIME,
    TOLERATION,
    D,
    template,
)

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
