"""A `binnacle up`, and all that its users can see of their objects."""

import base64
import json
import os
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections import Counter
from pathlib import Path
from typing import Any

from seeds import must, until

Json = dict[str, Any]
COLLECTIONS = {
    "api/v1": "namespaces configmaps secrets serviceaccounts services pods limitranges resourcequotas",
    "apis/apps/v1": "deployments replicasets statefulsets daemonsets",
    "apis/autoscaling/v2": "horizontalpodautoscalers",
    "apis/batch/v1": "cronjobs",
    "apis/policy/v1": "poddisruptionbudgets",
    "apis/networking.k8s.io/v1": "networkpolicies ingresses",
    "apis/rbac.authorization.k8s.io/v1": "roles rolebindings clusterroles",
    "apis/apiextensions.k8s.io/v1": "customresourcedefinitions",
    "apis/example.com/v1": "widgets",
}


class Cluster:
    def __init__(self, program: str, *flags: str) -> None:
        self.command = [program, "up", "--dir=cluster", "--nodes=2", "--status-page=off", *flags]
        os.environ["KUBECONFIG"] = os.path.abspath("cluster/admin.kubeconfig")
        self.start()

        config = json.loads(must("kubectl", "config", "view", "--raw", "--minify", "--flatten", "-o", "json"))
        user, server = config["users"][0]["user"], config["clusters"][0]["cluster"]
        Path("admin.pem").write_bytes(
            b"".join(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key"))
        )
        self.url = server["server"]
        self.tls = ssl.create_default_context(cadata=base64.b64decode(server["certificate-authority-data"]).decode())
        self.tls.load_cert_chain("admin.pem")

    def start(self) -> None:
        with open("up.log", "w") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        until("the start", lambda: "Ctrl-C" in Path("up.log").read_text())

    def restart(self) -> None:
        self.process.terminate()
        self.process.wait()
        self.start()

    def get(self, path: str) -> Json:
        try:
            with urllib.request.urlopen(f"{self.url}/{path}", context=self.tls) as answer:
                found: Json = json.load(answer)
                return found
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
            return {}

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
            if label.startswith("pod ") and owners:
                pods[f"pods {metadata['namespace']} {owners} {item['spec']['containers'][0]['resources']}"] += 1
                continue

            if not label.startswith("widget "):
                item.pop("status", None)
            item.get("spec", {}).pop("nodeName", None)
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

    def state_at_rest(self) -> dict[str, str]:
        state = self.state()
        while True:
            time.sleep(1.5)
            earlier, state = state, self.state()
            if state == earlier:
                return state
