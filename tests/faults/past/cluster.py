"""A `binnacle up`, and all that its users can see of their objects."""

import base64
import http.client
import json
import os
import ssl
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from seeds import must
from testbed.checks import require
from testbed.clusters import start_control_plane

Json = dict[str, Any]
COLLECTIONS = {
    "api/v1": "namespaces configmaps secrets serviceaccounts services pods limitranges resourcequotas "
    "persistentvolumeclaims persistentvolumes podtemplates",
    "apis/apps/v1": "deployments replicasets statefulsets daemonsets",
    "apis/autoscaling/v2": "horizontalpodautoscalers",
    "apis/batch/v1": "cronjobs jobs",
    "apis/policy/v1": "poddisruptionbudgets",
    "apis/networking.k8s.io/v1": "networkpolicies ingresses",
    "apis/rbac.authorization.k8s.io/v1": "roles rolebindings clusterroles",
    "apis/apiextensions.k8s.io/v1": "customresourcedefinitions",
    "apis/example.com/v1": "widgets databases",
}


def kubectl(line: str, *more: str, objects: list[Json] | None = None) -> str:
    listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    return must("kubectl", *line.split(), *more, stdin=listed)


class Cluster:
    def __init__(self, program: str, *flags: str) -> None:
        self.start = partial(start_control_plane, program, Path("cluster"), "--nodes=2", "--status-page=off", *flags)
        os.environ["KUBECONFIG"] = os.path.abspath("cluster/admin.kubeconfig")
        self.process = self.start()

        config = json.loads(must("kubectl", "config", "view", "--raw", "--minify", "--flatten", "-o", "json"))
        user, server = config["users"][0]["user"], config["clusters"][0]["cluster"]
        Path("admin.pem").write_bytes(
            b"".join(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key"))
        )
        self.url = server["server"]
        self.tls = ssl.create_default_context(cadata=base64.b64decode(server["certificate-authority-data"]).decode())
        self.tls.load_cert_chain("admin.pem")
        self.connection = http.client.HTTPSConnection(self.url.removeprefix("https://"), context=self.tls)

    def restart(self) -> None:
        self.connection.close()
        self.process.stop()
        self.process = self.start()

    def get(self, path: str) -> Json:
        try:
            self.connection.request("GET", f"/{path}")
            answer = self.connection.getresponse()
        except OSError:
            # The server closes a connection that has been idle for long.
            self.connection.close()
            self.connection.request("GET", f"/{path}")
            answer = self.connection.getresponse()
        body = answer.read()
        require(answer.status in (200, 404), f"GET {path}: {answer.status}")
        return dict(json.loads(body)) if answer.status == 200 else {}

    def objects(self) -> dict[str, Json]:
        """By their labels in the output of `undelete`."""
        found = {}
        for root, plurals in COLLECTIONS.items():
            for listed in (self.get(f"{root}/{plural}") for plural in plurals.split()):
                for item in listed.get("items", []):
                    metadata = item["metadata"]
                    name = "/".join(filter(None, [metadata.get("namespace"), metadata["name"]]))
                    found[f"{listed['kind'].removesuffix('List').lower()} {name}"] = item
        return found

    def state(self) -> dict[str, str]:
        """Without what a return may change: identities, times, placements, and the status of built-in kinds."""
        objects = self.objects()
        uids = {item["metadata"]["uid"] for item in objects.values()}
        state, pods = {}, Counter[str]()

        for label, item in objects.items():
            metadata = item.pop("metadata")
            owners = [
                (owner["kind"], owner["name"], owner["uid"] in uids) for owner in metadata.get("ownerReferences", [])
            ]
            if label.startswith("pod ") and owners and owners[0][0] == "Job":
                continue
            if label.startswith("pod ") and owners:
                pods[f"pods {metadata['namespace']} {owners} {item['spec']['containers'][0]['resources']}"] += 1
                continue

            if not label.startswith("widget "):
                item.pop("status", None)
            item.get("spec", {}).pop("nodeName", None)
            for field in ("uid", "resourceVersion"):
                item.get("spec", {}).get("claimRef", {}).pop(field, None)
            annotations = {
                key: text for key, text in metadata.get("annotations", {}).items() if "deprecated" not in key
            }
            appliers = sorted(
                one["manager"] for one in metadata.get("managedFields", []) if one["operation"] == "Apply"
            )
            is_ending = "deletionTimestamp" in metadata
            state[label] = json.dumps(
                [item, metadata.get("labels"), annotations, owners, appliers, is_ending], sort_keys=True
            )
        return state | {label: str(count) for label, count in pods.items()}

    def guard_data(self, finished_jobs: set[str]) -> Callable[[], None]:
        """Returns a check that the present claims and volumes still exist, and that these Jobs were not recreated."""

        def read_uids() -> dict[str, str]:
            return {
                label: item["metadata"]["uid"]
                for label, item in self.objects().items()
                # An ephemeral volume is meant to go with its pod.
                if "deletionTimestamp" not in item["metadata"]
                and not item.get("spec", {}).get("claimRef", item["metadata"])["name"].endswith("-scratch")
            }

        def check() -> None:
            now = read_uids()
            lost = [label for label in then if label.startswith("persistentvolume") and then[label] != now.get(label)]
            require(not lost, f"volumes were lost: {lost}")
            repeated = [label for label in finished_jobs if label in now and now[label] != then.get(label)]
            require(not repeated, f"finished work ran again: {repeated}")

        then = read_uids()
        return check

    def state_at_rest(self) -> dict[str, str]:
        state = self.state()
        while True:
            time.sleep(1.5)
            earlier, state = state, self.state()
            if state == earlier:
                return state
