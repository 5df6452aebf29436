#!/usr/bin/env python3
"""Exchanges opaque values between Binnacle, its previous release and upstream, whose API servers share one store.

docs/internals/formats.md lists the values. Each check has one side write a value and another side use it.
"""

import argparse
import base64
import itertools
import json
import subprocess
import traceback
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import urlencode

from compare.mixed import ENCRYPTED, ApiServer, Servers, open_servers
from compare.servers import ADMIN, APPLY, MERGE, Request
from compare.values import Json
from testbed.checks import finish, record
from testbed.waiting import wait_until

# Go escapes some of these characters in JSON, and other encoders do not.
TEXT = 'a && b <c >d "\\/ \u00e9\u2028\u2029\U0001f600\b\f\x01\x7f'
CORE = "/api/v1/namespaces/default"
POD_SPEC: Json = {
    "terminationGracePeriodSeconds": 0,
    "hostNetwork": False,
    "nodeSelector": {},
    "initContainers": [{"name": "init", "image": "init:1", "args": []}],
    "containers": [
        {
            "name": "main",
            "image": "main:1",
            "command": ["sh", "-c", TEXT],
            "env": [
                {"name": "A<&>", "value": ""},
                {"name": "B", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}},
            ],
            "resources": {"limits": {"cpu": 0.5, "memory": "1024Mi"}},
            "readinessProbe": {"httpGet": {"path": "/?a&b", "port": 80}},
            "livenessProbe": {"grpc": {"port": 81}},
        }
    ],
    "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "projected": {}}],
}


@dataclass(frozen=True)
class Side:
    name: str
    binary: Path
    api: ApiServer


@dataclass(frozen=True)
class Sides:
    servers: Servers
    new: Side
    old: Side
    upstream: Side

    def both_ways(self) -> list[tuple[Side, Side]]:
        return [(self.new, self.upstream), (self.upstream, self.new)]

    def kubectl(self, side: Side, command: str, body: Json = None) -> str:
        words = [str(self.upstream.binary / "kubectl"), f"--kubeconfig={side.api.kubeconfig}"]
        words += [f"--cache-dir={self.servers.work}/cache", *command.split()]
        done = subprocess.run(words, input=json.dumps(body), capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"kubectl {command} on {side.name}: {done.stderr}"
        return done.stdout


def assert_equal(first: object, second: object, what: object = "") -> None:
    assert first == second, f"{what}\n{first!a}\n{second!a}"


def list_uids(page: Json) -> list[str]:
    return [item["metadata"]["uid"] for item in page["items"]]


def check_continue_tokens(sides: Sides) -> None:
    api, custom = sides.new.api, "/apis/test.example/v1"
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    spec = {"group": "test.example", "scope": "Namespaced", "names": {"kind": "Rope", "plural": "ropes"}}
    definition = {"metadata": {"name": "ropes.test.example"}, "spec": {**spec, "versions": [version]}}
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    for side in (sides.new, sides.old, sides.upstream):
        side.api.wait_for(f"{custom}/ropes")
    rbac = "/apis/rbac.authorization.k8s.io/v1"
    for namespace in ("m", "m-n"):
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        for name in "abmxy":
            rope = {"apiVersion": "test.example/v1", "kind": "Rope", "metadata": {"name": name}}
            api.call("POST", f"{custom}/namespaces/{namespace}/ropes", rope)
            api.call("POST", f"{rbac}/namespaces/{namespace}/roles", {"metadata": {"name": f"{name}:<\u00e9>"}})

    lists = [("/api/v1/namespaces", "", False)]
    for root, plural in ((custom, "ropes"), (rbac, "roles")):
        lists += [(f"{root}/{plural}", "", False), (f"{root}/{plural}", "metadata.namespace!=m", False)]
        lists += [(f"{root}/namespaces/m/{plural}", "", True), (f"{root}/{plural}", "metadata.namespace=m", False)]
    pairs = [*sides.both_ways(), (sides.old, sides.new), (sides.new, sides.old)]
    for (path, fields, is_relative), (writer, reader), limit in itertools.product(lists, pairs, (1, 3, 4)):
        first = writer.api.call("GET", path, fieldSelector=fields, limit=limit)
        query = urlencode({"fieldSelector": fields, "continue": first["metadata"]["continue"]})
        rest = reader.api.send(Request("GET", f"{path}?{query}"))
        what = f"{path} {fields} from {writer.name} to {reader.name}"
        if not (reader == sides.old and is_relative and rest.code == 400):
            assert rest.ok, (what, rest)
            assert_equal(
                list_uids(first) + list_uids(rest.body), list_uids(api.call("GET", path, fieldSelector=fields)), what
            )


def check_tokens_of_expired_lists(sides: Sides) -> None:
    path = "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-system/roles"
    whole = sides.new.api.call("GET", path)
    sides.servers.compact(3)
    # A server that started on the empty store still has revision 1 in its cache.
    sides = replace(sides, upstream=replace(sides.upstream, api=sides.servers.start_api_server(sides.upstream.binary)))
    token = json.dumps({"v": "meta.k8s.io/v1", "rv": 1, "start": whole["items"][1]["metadata"]["name"] + "\0"})
    for writer, reader in sides.both_ways():
        expired = writer.api.send(
            Request("GET", f"{path}?continue={base64.urlsafe_b64encode(token.encode()).decode().rstrip('=')}")
        )
        assert_equal(expired.code, 410, writer.name)
        rest = reader.api.call("GET", path, **{"continue": expired.body["metadata"]["continue"]})
        assert_equal(list_uids(rest), list_uids(whole)[2:], writer.name)
    sides.upstream.api.process.kill()


def check_resource_versions_and_encrypted_values(sides: Sides) -> None:
    for (writer, reader), plural in itertools.product(sides.both_ways(), ENCRYPTED):
        path, name = f"{CORE}/{plural}", f"encrypted-{writer.name}"
        reader.api.wait_for(path)
        version = writer.api.call("GET", path)["metadata"]["resourceVersion"]
        body = {"metadata": {"name": name, "annotations": {"text": TEXT}}, "template": {"spec": POD_SPEC}}
        created = writer.api.call("POST", path, body)
        assert_equal(reader.api.call("GET", f"{path}/{name}"), created, writer.name)
        reader.api.call("GET", path, resourceVersion=created["metadata"]["resourceVersion"])
        event = reader.api.call("GET", path, watch=1, resourceVersion=version, timeoutSeconds=2)
        assert_equal(event, {"type": "ADDED", "object": created}, writer.name)


def check_managed_fields(sides: Sides) -> None:
    """kube-apiserver escapes the key of the variable `A<&>`, and Binnacle does not. Both must mean the same field."""
    for writer, reader in sides.both_ways():
        path = f"{CORE}/podtemplates/applied-{writer.name}?fieldManager="
        metadata = {"name": f"applied-{writer.name}"}
        spec = {"containers": [{"name": "main", "image": "main:1", "env": [{"name": "A<&>", "value": "first"}]}]}
        body = {"apiVersion": "v1", "kind": "PodTemplate", "metadata": metadata, "template": {"spec": spec}}
        text = json.dumps(body)
        assert writer.api.send(Request("PATCH", f"{path}one", text, APPLY)).ok

        changed = text.replace("first", "second")
        assert_equal(reader.api.send(Request("PATCH", f"{path}two", changed, APPLY)).code, 409, writer.name)
        pruned = reader.api.send(Request("PATCH", f"{path}one&dryRun=All", text.replace("A<&>", "C"), APPLY))
        assert pruned.ok and "A<&>" not in json.dumps(pruned.body), pruned
        assert reader.api.send(Request("PATCH", f"{path}two", changed, MERGE)).ok
        conflict = writer.api.send(Request("PATCH", f"{path}three", text, APPLY))
        assert_equal(
            [cause["message"].split('"')[1] for cause in conflict.body["details"]["causes"]], ["two"], conflict
        )


def check_last_applied_configuration(sides: Sides) -> None:
    annotations = []
    for writer, reader in sides.both_ways():
        body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "last-applied"}}
        sides.kubectl(reader, "apply -f -", body | {"data": {"text": "first"}})
        changed = body | {"data": {"text": "a && b <c >d \u00e9"}}
        applied = json.loads(sides.kubectl(writer, "apply --server-side -o json -f -", changed))
        annotations.append([json.loads(text) for text in applied["metadata"]["annotations"].values()])
        assert "data" not in json.loads(sides.kubectl(reader, "apply -o json -f -", body)), writer.name
        writer.api.call("DELETE", f"{CORE}/configmaps/last-applied")
    assert_equal(annotations[0], annotations[1])


def check_autoscaler_annotations(sides: Sides) -> None:
    v1, v2 = (f"/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers" for version in ("v1", "v2"))
    spec = {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "maxReplicas": 3,
        "metrics": [
            {
                "type": "Pods",
                "pods": {"metric": {"name": "a&b"}, "target": {"type": "AverageValue", "averageValue": "1k"}},
            }
        ],
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 5}},
    }
    for writer, reader in sides.both_ways():
        created = writer.api.call("POST", v2, {"metadata": {"name": writer.name}, "spec": spec})
        reader.api.call("PUT", f"{v1}/{writer.name}", writer.api.call("GET", f"{v1}/{writer.name}"))
        assert_equal(writer.api.call("GET", f"{v2}/{writer.name}")["spec"], created["spec"], writer.name)


def check_device_parameters(sides: Sides) -> None:
    path = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims"
    devices = {"config": [{"opaque": {"driver": "test.example", "parameters": {"run": TEXT}}}]}
    for writer, reader in sides.both_ways():
        claim = {"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "metadata": {"name": writer.name}}
        sides.kubectl(writer, "create -f -", claim | {"spec": {"devices": devices}})
        # The spec is immutable, so a patch fails if it encodes the parameters differently.
        for side in (reader, writer):
            side.api.call("PATCH", f"{path}/{writer.name}", {"metadata": {"labels": {side.name: ""}}})


def review_token(side: Side, token: str) -> Json:
    request = Request("POST", "/apis/authentication.k8s.io/v1/tokenreviews", {"spec": {"token": token}})
    return side.api.wait(request, lambda answer: answer.body["status"].get("authenticated")).body["status"]


def check_service_account_tokens(sides: Sides) -> None:
    for writer, reader in sides.both_ways():
        name = f"token-{writer.name}"
        writer.api.call("POST", f"{CORE}/serviceaccounts", {"metadata": {"name": name}})
        writer.api.call(
            "POST",
            f"{CORE}/pods",
            {"metadata": {"name": name}, "spec": POD_SPEC | {"serviceAccountName": name, "nodeName": "node"}},
        )
        for spec in ({}, {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": name}}):
            token = writer.api.call("POST", f"{CORE}/serviceaccounts/{name}/token", {"spec": spec})["status"]["token"]
            assert_equal(review_token(writer, token), review_token(reader, token), writer.name)
    assert_equal(sides.new.api.call("GET", "/openid/v1/jwks"), sides.upstream.api.call("GET", "/openid/v1/jwks"))


def fetch_etag(side: Side, path: str, headers: dict[str, str]) -> tuple[int, str, bytes]:
    side.api.connection.close()
    side.api.connection.request("GET", path, headers={"Authorization": f"Bearer {ADMIN}", **headers})
    response = side.api.connection.getresponse()
    body = response.read()
    if response.status == 301:
        return fetch_etag(side, response.headers["Location"], headers)
    return response.status, response.headers["ETag"], body


def check_etags_and_discovery_hashes(sides: Sides) -> None:
    aggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
    hashes = []
    for writer, reader in sides.both_ways():
        hashed = writer.api.call("GET", "/openapi/v3")["paths"]["apis/batch/v1"]["serverRelativeURL"]
        for path, accept in (("/apis", aggregated), (hashed, "application/json"), ("/openapi/v2", "application/json")):
            _, etag, _ = fetch_etag(writer, path, {"Accept": accept})
            code, _, body = fetch_etag(reader, path, {"Accept": accept, "If-None-Match": etag})
            assert code == 200 and json.loads(body), (writer.name, path, code)
        lists = [writer.api.call("GET", path)["resources"] for path in ("/api/v1", "/apis/apps/v1", "/apis/batch/v1")]
        hashes.append({each["name"]: each.get("storageVersionHash") for each in itertools.chain(*lists)})
    assert_equal(hashes[0], hashes[1])


def check_allocations(sides: Sides) -> None:
    path = f"{CORE}/services"
    for writer, reader in sides.both_ways():
        spec: Json = {"type": "NodePort", "ports": [{"port": 80}]}
        taken = writer.api.call("POST", path, {"metadata": {"name": writer.name}, "spec": spec})["spec"]
        reader.api.call("GET", path)
        # Known difference: kube-apiserver learns of Binnacle's node ports only from its repair loop, every 3 minutes.
        for field in ("clusterIP", "ports") if reader == sides.new else ("clusterIP",):
            answer = reader.api.send(
                Request("POST", path, {"metadata": {"name": "second"}, "spec": spec | {field: taken[field]}})
            )
            assert_equal(answer.code, 422, f"{field} of {writer.name}")

        reader.api.call("DELETE", f"{path}/{writer.name}")
        sides.new.api.call("GET", path)
        sides.new.api.call("POST", path, {"metadata": {"name": "second"}, "spec": taken})
        sides.new.api.call("DELETE", f"{path}/second")


def check_signatures_and_attachment_names(sides: Sides) -> None:
    api, info = sides.new.api, "/api/v1/namespaces/kube-public/configmaps"
    token = {"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-signing": "true"}
    secret = {
        "metadata": {"name": "bootstrap-token-abcdef"},
        "type": "bootstrap.kubernetes.io/token",
        "stringData": token,
    }
    api.call("POST", "/api/v1/namespaces/kube-system/secrets", secret)
    api.call("POST", f"{CORE}/serviceaccounts", {"metadata": {"name": "legacy"}})
    size, modes = {"storage": "1Gi"}, {"accessModes": ["ReadWriteOnce"]}
    volume = {**modes, "capacity": size, "csi": {"driver": "test.example", "volumeHandle": "a&b"}}
    claim = {**modes, "resources": {"requests": size}}
    pod = POD_SPEC | {"nodeName": "node", "volumes": [{"name": "a", "persistentVolumeClaim": {"claimName": "disk"}}]}
    pod["containers"] = [{"name": "main", "image": "main", "volumeMounts": [{"name": "a", "mountPath": "/a"}]}]
    for path, spec in (
        ("/api/v1/persistentvolumes", volume),
        (f"{CORE}/persistentvolumeclaims", claim),
        (f"{CORE}/pods", pod),
    ):
        api.call("POST", path, {"metadata": {"name": "disk"}, "spec": spec})

    attachments, results = "/apis/storage.k8s.io/v1/volumeattachments", []
    for writer, reader in sides.both_ways():
        api.call("POST", info, {"metadata": {"name": "cluster-info"}, "data": {"kubeconfig": TEXT}})
        metadata = {"name": "legacy", "annotations": {"kubernetes.io/service-account.name": "legacy"}}
        api.call("POST", f"{CORE}/secrets", {"metadata": metadata, "type": "kubernetes.io/service-account-token"})
        names = "bootstrapsigner,serviceaccount-token,persistentvolume-binder,attachdetach"
        with sides.servers.run_controllers(writer.binary, writer.api, names):
            wait_until("cluster-info is signed", lambda: len(api.call("GET", f"{info}/cluster-info")["data"]) == 2)
            wait_until("the Secret has a token", lambda: api.call("GET", f"{CORE}/secrets/legacy").get("data"))
            wait_until("the volume is attached", lambda: api.call("GET", attachments)["items"])
        review_token(reader, base64.b64decode(api.call("GET", f"{CORE}/secrets/legacy")["data"]["token"]).decode())
        results.append(
            (
                api.call("GET", f"{info}/cluster-info")["data"],
                api.call("GET", attachments)["items"][0]["metadata"]["name"],
            )
        )
        for path in (f"{info}/cluster-info", f"{CORE}/secrets/legacy", attachments):
            api.call("DELETE", path)
    assert_equal(results[0], results[1])


class Workloads:
    """A DaemonSet, a StatefulSet and a Deployment in a namespace of their own."""

    PLURALS = ("daemonsets", "statefulsets", "deployments")

    def __init__(self, sides: Sides, namespace: str, server: Side) -> None:
        self.sides, self.namespace, self.root = sides, namespace, f"/apis/apps/v1/namespaces/{namespace}"
        self.generations = itertools.count(10)
        server.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        for plural in self.PLURALS:
            labels = {"app": plural}
            spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": POD_SPEC}}
            server.api.call("POST", f"{self.root}/{plural}", {"metadata": {"name": plural}, "spec": spec})

    def sync(self, server: Side, change: Json = None) -> None:
        """Gives each workload a new generation, and waits until its controller has observed it."""
        for plural in self.PLURALS:
            path = f"{self.root}/{plural}/{plural}"
            spec = {"minReadySeconds": next(self.generations), **(change or {})}
            server.api.call("PATCH", path, {"spec": spec})
            server.api.wait(
                Request("GET", path),
                lambda got: got.body["status"].get("observedGeneration") == got.body["metadata"]["generation"],
                180,
            )

    def list_dependents(self) -> list[list[str]]:
        paths = [
            f"/api/v1/namespaces/{self.namespace}/pods",
            f"{self.root}/controllerrevisions",
            f"{self.root}/replicasets",
        ]
        return [list_uids(self.sides.new.api.call("GET", path)) for path in paths]


def hand_over(sides: Sides, first: tuple[Side, Side], second: tuple[Side, Side]) -> None:
    """Each pair is a controller manager and its API server."""
    namespace = "-".join(side.name for side in (*first, *second))
    names, (controllers, server) = "daemonset,statefulset,deployment,replicaset", first
    workloads = Workloads(sides, namespace, server)
    with sides.servers.run_controllers(controllers.binary, server.api, names):
        workloads.sync(server)
        wait_until("the pods exist", lambda: len(workloads.list_dependents()[0]) == 3)
    before = workloads.list_dependents()

    controllers, server = second
    if (first[1], server) == (sides.old, sides.upstream):
        sides.kubectl(sides.new, f"-n {namespace} annotate controllerrevisions --all rewritten=true")
    with sides.servers.run_controllers(controllers.binary, server.api, names):
        workloads.sync(server)
        assert_equal(workloads.list_dependents(), before, namespace)
        # kube-apiserver keeps the bytes that the previous release has sent to it.
        for plural in Workloads.PLURALS if first != (sides.old, sides.upstream) else ():
            said = sides.kubectl(server, f"-n {namespace} rollout undo {plural}/{plural} --to-revision=1")
            assert "skipped" in said, (namespace, said)

        # Returning to the first template updates its revision, whose data is immutable.
        for value in ("second", None):
            workloads.sync(server, {"template": {"spec": {"subdomain": value}}})
        revisions = server.api.call("GET", f"{workloads.root}/controllerrevisions")["items"]
        assert_equal(sorted(each["revision"] for each in revisions), [2, 2, 3, 3], namespace)
    for plural in (*Workloads.PLURALS, "replicasets"):
        server.api.call("DELETE", f"{workloads.root}/{plural}")


def check_revisions_and_template_hashes(sides: Sides) -> None:
    new, old, upstream = sides.new, sides.old, sides.upstream
    api = sides.servers.start_api_server(new.binary, "--storage-media-type=application/vnd.kubernetes.protobuf")
    for first, second in [
        ((old, old), (new, new)),
        ((old, old), (upstream, new)),
        ((old, old), (upstream, upstream)),
        ((old, upstream), (new, upstream)),
        ((new, new), (old, new)),
        ((new, new), (upstream, upstream)),
        ((new, Side("protobuf", new.binary, api)), (upstream, upstream)),
        ((new, upstream), (upstream, upstream)),
        ((upstream, upstream), (new, new)),
        ((upstream, upstream), (new, upstream)),
        ((upstream, upstream), (upstream, new)),
    ]:
        hand_over(sides, first, second)
    api.process.kill()


def main() -> None:
    checks = {name.removeprefix("check_"): check for name, check in globals().items() if name.startswith("check_")}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("new", type=Path, help="the binary to test")
    parser.add_argument("old", type=Path, help="the binary of the previous release")
    parser.add_argument(
        "upstream", type=Path, help="a directory with kube-apiserver, kube-controller-manager and kubectl"
    )
    parser.add_argument("--only", nargs="+", choices=checks, default=list(checks))
    arguments = vars(parser.parse_args())

    with open_servers() as servers:
        servers.start_store(arguments["new"])
        started = {
            name: Side(name, arguments[name], servers.start_api_server(arguments[name]))
            for name in ("upstream", "new", "old")
        }
        sides = Sides(servers, **started)
        annotations = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}
        sides.new.api.call("POST", "/api/v1/nodes", {"metadata": {"name": "node", "annotations": annotations}})
        for name in arguments["only"]:
            try:
                checks[name](sides)
                record(name)
            except (AssertionError, TimeoutError, KeyError):
                traceback.print_exc()
                record(name, has_passed=False)
    finish()


if __name__ == "__main__":
    main()
