"""Prints how the API server of KUBECONFIG answers watches over websockets, and requests that kubectl never sends."""

import json
import ssl
import urllib.error
import urllib.request

import websocket
from kubernetes import client, config
from testbed.waiting import wait_until

config.load_kube_config()
SETTINGS = client.Configuration.get_default_copy()
TLS = ssl.create_default_context(cafile=SETTINGS.ssl_ca_cert)
TLS.load_cert_chain(SETTINGS.cert_file, SETTINGS.key_file)
MAPS = "/api/v1/namespaces/default/configmaps"


def send(method, path, body):
    """The code and the warning of the answer."""
    headers = {"content-type": "application/apply-patch+yaml" if method == "PATCH" else "application/json"}
    request = urllib.request.Request(SETTINGS.host + path, json.dumps(body).encode(), headers, method=method)
    try:
        answer = urllib.request.urlopen(request, context=TLS)
    except urllib.error.HTTPError as refusal:
        answer = refusal
    return answer.status, answer.headers["warning"]


def watch(**options):
    url = f"{SETTINGS.host.replace('https', 'wss')}{MAPS}?watch=1&labelSelector=watched&timeoutSeconds=2"
    try:
        link = websocket.create_connection(url, sslopt={"context": TLS}, **options)
    except websocket.WebSocketBadStatusException as refusal:
        return [refusal.status_code]

    seen = [link.getsubprotocol()]
    while (message := link.recv_data())[0] != websocket.ABNF.OPCODE_CLOSE:
        opcode, data = message
        seen.append(json.loads(data)["type"] if opcode == websocket.ABNF.OPCODE_TEXT else data[:7])
    return [*seen, int.from_bytes(message[1], "big")]


def watches():
    for name in "ab":
        send("POST", MAPS, {"metadata": {"name": name, "labels": {"watched": ""}}, "data": {"text": "one\ntwo"}})

    print("JSON", *watch())
    print("protobuf", *watch(header={"accept": "application/vnd.kubernetes.protobuf"}))
    print("a subprotocol", *watch(subprotocols=["any"]))
    print("two subprotocols", *watch(subprotocols=["one", "two"]))
    print("no origin", *watch(suppress_origin=True))
    print("the origin null", *watch(origin="null"))


def odd_requests():
    schema = {"openAPIV3Schema": {"type": "object"}}
    version = {"name": "v1", "served": True, "storage": True, "deprecated": True, "schema": schema}
    names = {"kind": "Old", "plural": "olds"}
    spec = {"group": "a.example", "scope": "Namespaced", "names": names, "versions": [version]}
    definition = {"metadata": {"name": "olds.a.example"}, "spec": spec}
    send("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    wait_until("the CRD is served", lambda: send("GET", "/apis/a.example/v1/olds", None)[0] == 200)

    for method, path in [
        ("DELETE", f"{MAPS}/a"),
        ("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews"),
        ("PATCH", "/api/v1/configmaps/b"),
        ("GET", "/api/v1/configmaps/b"),
        ("POST", "/api/v1/configmaps"),
        ("POST", "/apis/a.example/v1/olds"),
        ("GET", "/apis/a.example/v1/namespaces/default/olds/none"),
    ]:
        print(method, path, *send(method, path, None))


watches()
odd_requests()
