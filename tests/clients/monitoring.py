#!/usr/bin/env python3
"""A real Prometheus scrapes `binnacle up` as kube-prometheus does: monitoring.py BINNACLE PROMETHEUS

It must find the series that those alerts and dashboards read. Needs kubectl.
"""

import json
import os
import subprocess
import sys
import urllib.parse
import urllib.request
from pathlib import Path

from testbed import sandbox
from testbed.checks import finish, record
from testbed.clusters import start_control_plane
from testbed.waiting import attempts

PORTS = {"apiserver": 6443, "kube-scheduler": 10259, "kube-controller-manager": 10257}
CONFIG = "{scheduler: {bind-address: 127.0.0.1}, controllers: {bind-address: 127.0.0.1}}"
# An aggregated API and a webhook that are down.
OBJECTS = """
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.absent.example}
spec: {group: absent.example, version: v1, groupPriorityMinimum: 1, versionPriority: 1, insecureSkipTLSVerify: true,
       service: {namespace: default, name: absent}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: absent}
webhooks:
- {name: a.absent.example, clientConfig: {url: "https://127.0.0.1:1/"}, failurePolicy: Ignore, sideEffects: None,
   admissionReviewVersions: [v1], rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}
"""
# Each must have a result.
QUERIES = """
count(up == 1) == 6
count(count by (job) (kubernetes_healthcheck{type="readyz", name="ping"} == 1)) == 3
kubernetes_healthchecks_total{job="apiserver", name="etcd", status="success"} > 1
count(kubernetes_build_info{git_version=~"v1.36.*"}) == 3
count(process_resident_memory_bytes) == 3
apiserver_request_sli_duration_seconds_bucket{job="apiserver", verb="LIST", scope="cluster", le="30"} > 0
histogram_quantile(0.01, rate(apiserver_client_certificate_expiration_seconds_bucket[1m])) > 604800
aggregator_unavailable_apiservice{name="v1.absent.example"} == 1
aggregator_unavailable_apiservice{name="v1.apps"} == 0
aggregator_unavailable_apiservice_total{name="v1.absent.example", reason="ServiceNotFound"} == 1
apiserver_request_terminations_total{code="504", resource="configmaps"} > 0
rest_client_requests_total{job="apiserver", code="<error>", host="127.0.0.1:1"} >= 3
rest_client_requests_total{job="kube-scheduler", code="201"} >= 3
rest_client_request_duration_seconds_bucket{job="kube-controller-manager", verb="POST"} >= 3
count(leader_election_master_status == 1) == 2
workqueue_adds_total{job="kube-controller-manager", name="deployment-controller"} > 0
workqueue_depth{job="kube-controller-manager", name="deployment-controller"} == 0
workqueue_queue_duration_seconds_count{job="kube-controller-manager", name="replicaset-controller"} > 0
scheduler_scheduling_attempt_duration_seconds_count{job="kube-scheduler", result="scheduled"} == 3
scheduler_pod_scheduling_sli_duration_seconds_count{job="kube-scheduler"} == 3
""".strip().splitlines()


def kubectl(line: str, *more: str, stdin: str = "") -> str:
    command = ["kubectl", *line.split(), *more]
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout


def configure_prometheus() -> None:
    kubectl("create serviceaccount prometheus")
    kubectl("create clusterrole metrics --verb get --non-resource-url /metrics,/metrics/slis")
    kubectl("create clusterrolebinding metrics --clusterrole metrics --serviceaccount default:prometheus")

    jobs = []
    for job, port in PORTS.items():
        verified = {"ca_file": "data/pki/ca.crt", "server_name": "kubernetes"}
        for path in ("/metrics", "/metrics/slis"):
            scrape = {"job_name": job + path, "scheme": "https", "metrics_path": path}
            target = {"targets": [f"127.0.0.1:{port}"], "labels": {"job": job, "endpoint": path}}
            tls = verified if job == "apiserver" else {"insecure_skip_verify": True}
            jobs.append({**scrape, "static_configs": [target], "tls_config": tls, "bearer_token_file": "token"})

    Path("token").write_text(kubectl("create token prometheus"))
    Path("prometheus.yml").write_text(json.dumps({"global": {"scrape_interval": "2s"}, "scrape_configs": jobs}))


def use_cluster() -> None:
    kubectl("create -f -", stdin=OBJECTS)
    kubectl("create deployment web --image registry.example/web --replicas 3")
    kubectl("rollout status deployment web --timeout 90s")

    # The server finds out at once that it is not.
    available = {"status": {"conditions": [{"type": "Available", "status": "True", "reason": "Passed"}]}}
    kubectl("patch apiservice v1.absent.example --subresource status --type merge -p", json.dumps(available))

    late = ["kubectl", "get", "--raw", "/api/v1/configmaps?timeout=1ms&resourceVersion=999999"]
    subprocess.run(late, capture_output=True, check=False)


def has_result(query: str) -> bool:
    try:
        with urllib.request.urlopen("http://127.0.0.1:9090/api/v1/query?query=" + urllib.parse.quote(query)) as answer:
            return bool(json.load(answer)["data"]["result"])
    except OSError:
        return False


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    binnacle, prometheus = map(os.path.abspath, sys.argv[1:])

    os.chdir(sandbox.enter())
    os.environ["KUBECONFIG"] = "data/admin.kubeconfig"
    Path("up.yaml").write_text(CONFIG)
    start_control_plane(binnacle, Path("data"), "--nodes=1", "--config=up.yaml", "--status-page=off")
    configure_prometheus()
    flags = ["--web.listen-address=127.0.0.1:9090", "--log.level=error", "--storage.tsdb.path=series"]
    subprocess.Popen([prometheus, *flags])
    use_cluster()

    missing = QUERIES
    for _ in attempts(limit_s=90, pause_s=1):
        kubectl("get pods -A")
        if not (missing := [query for query in missing if not has_result(query)]):
            break
    for query in QUERIES:
        record(query, query not in missing)
    finish()


if __name__ == "__main__":
    main()
