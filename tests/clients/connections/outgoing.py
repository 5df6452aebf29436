"""Checks that Binnacle's clients use a proxy as kubectl and etcdctl do, and that members use none. See README.md."""

import base64
import os
import subprocess
import sys

from rig.protocols import Http1
from rig.proxy import Proxy
from rig.servers import ADDRESS, CLIENTS, CONFIG_MAPS, PATIENCE_S, Rig, Server, enter_sandbox, run
from testbed.checks import finish, record

PASSWORD = "made@up"


def run_client(rig: Rig, proxy: Proxy, command: str, variables: dict[str, str]) -> tuple[bool, set[str]]:
    """Returns whether the command succeeds, and what it asks of the proxy."""
    result = subprocess.run(
        command.split(),
        env=rig.variables | variables,
        cwd=rig.directory,
        capture_output=True,
        check=False,
        timeout=PATIENCE_S,
    )
    assert b"made" not in result.stdout + result.stderr, f"{command} prints the password"
    return result.returncode == 0, proxy.take_requests()


def compare_with_kubectl(rig: Rig, proxy: Proxy, api: Server) -> None:
    # Only the proxy can resolve the name.
    named, numeric = f"https://api.binnacle.test:{api.port}", f"https://{ADDRESS}:{api.port}"
    login = f"ana:{PASSWORD}@{proxy.address}"
    for succeeds, cluster, variables in [
        (True, {"server": named}, {"HTTPS_PROXY": proxy.address}),
        (True, {"server": named}, {"https_proxy": f"http://{login}"}),
        (True, {"server": named}, {"HTTPS_PROXY": f"https://{login}"}),
        (True, {"server": named}, {"HTTPS_PROXY": f"socks5://{login}"}),
        (True, {"server": named, "proxy-url": f"https://{login}"}, {"HTTPS_PROXY": "127.0.0.1:1", "NO_PROXY": "*"}),
        (True, {"server": numeric}, {"HTTPS_PROXY": login, "NO_PROXY": "198.51.100.0/24"}),
        (True, {"server": numeric}, {"HTTP_PROXY": login, "ALL_PROXY": login}),
        (True, {"server": f"https://127.0.0.1:{api.port}"}, {"HTTPS_PROXY": login}),
        (False, {"server": numeric}, {"HTTPS_PROXY": f"http://unknown-{login}"}),
        (False, {"server": "http://api.binnacle.test"}, {"HTTP_PROXY": f"http://{login}"}),
    ]:
        rig.write_kubeconfig("kubeconfig", cluster)
        commands = [f"{CLIENTS}/kubernetes/bin/kubectl get --raw /version", f"{rig.binnacle} top --once"]
        theirs, ours = (run_client(rig, proxy, f"{command} --kubeconfig kubeconfig", variables) for command in commands)
        assert ours == theirs and ours[0] == succeeds, f"{cluster} {variables}: {ours}, but kubectl {theirs}"
        record()


def compare_with_etcdctl(rig: Rig, proxy: Proxy, store: Server, store_tls: Server, etcdctl: str) -> None:
    login = f"http://ana:{PASSWORD}@{proxy.address}"
    for endpoint, variables in [
        (f"http://{ADDRESS}:{store.port}", {"HTTPS_PROXY": login}),
        (f"http://{ADDRESS}:{store.port}", {"HTTP_PROXY": login}),
        (f"http://{ADDRESS}:{store.port}", {"HTTPS_PROXY": login, "NO_PROXY": ADDRESS}),
        (f"https://store.binnacle.test:{store_tls.port} --cacert crt", {"HTTPS_PROXY": login}),
    ]:
        commands = (f"{program} get key --endpoints {endpoint}" for program in (etcdctl, f"{rig.binnacle} ctl"))
        theirs, ours = (run_client(rig, proxy, command, variables) for command in commands)
        assert ours == theirs and ours[0], f"{endpoint} {variables}: {ours}, but etcdctl {theirs}"
        record()


def check_backup(rig: Rig, proxy: Proxy) -> None:
    login = f"http://ana:{PASSWORD}@{proxy.address}"
    variables = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key", "HTTP_PROXY": login, "HTTPS_PROXY": login}
    for scheme, request in {"http": "GET http://s3.binnacle.test", "https": "CONNECT s3.binnacle.test:443"}.items():
        variables["AWS_ENDPOINT_URL"] = f"{scheme}://s3.binnacle.test"
        _, requests = run_client(rig, proxy, f"{rig.binnacle} backup list s3://bucket", variables)
        assert requests == {f"{request} ana:{PASSWORD}"}, requests
        record()


def check_apiserver(rig: Rig, proxy: Proxy, store: Server) -> None:
    """Only servers outside the cluster are called through the proxy: not the store, a Service or a kubelet."""
    rig.write_kubeconfig("authn", {"server": "https://authn.binnacle.test", "proxy-url": f"http://a:b@{proxy.address}"})
    flags = "--oidc-issuer-url https://oidc.binnacle.test --oidc-client-id id --authentication-token-webhook-config-file authn"
    api = rig.start_apiserver(
        f"http://{ADDRESS}:{store.port}", flags, HTTPS_PROXY=proxy.address, HTTP_PROXY=proxy.address
    )

    node = {"metadata": {"name": "node"}, "status": {"addresses": [{"type": "InternalIP", "address": ADDRESS}]}}
    service = {"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "inner.binnacle.test"}}
    assert (
        api.call("POST", "/api/v1/nodes", node)
        == api.call("POST", "/api/v1/namespaces/default/services", service)
        == 201
    )
    rule = {"operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["configmaps"]}
    common = {"rules": [rule], "sideEffects": "None", "admissionReviewVersions": ["v1"], "failurePolicy": "Ignore"}
    targets = {"url": "https://hook.binnacle.test", "service": {"namespace": "default", "name": "hook"}}
    hooks = [common | {"name": f"{key}.binnacle.test", "clientConfig": {key: value}} for key, value in targets.items()]
    path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
    assert api.call("POST", path, {"metadata": {"name": "hooks"}, "webhooks": hooks}) == 201

    assert api.call("GET", "/api/v1/nodes/node/proxy/healthz") >= 500
    assert api.call("POST", CONFIG_MAPS, {"metadata": {"name": "checked"}}) == 201
    parts = [
        b'{"alg": "RS256"}',
        b'{"iss": "https://oidc.binnacle.test", "aud": "id", "exp": 9999999999}',
        b"signature",
    ]
    token = ".".join(base64.urlsafe_b64encode(part).decode().rstrip("=") for part in parts)
    assert Http1(api).send("GET", "/api", token=token).read() == "401"

    expected = {f"CONNECT {name}.binnacle.test:443" for name in ("hook", "oidc")} | {
        "CONNECT authn.binnacle.test:443 a:b"
    }
    assert proxy.requests == expected, proxy.requests
    record()


def check_members(rig: Rig, proxy: Proxy) -> None:
    for number in (1, 2):
        address = f"192.168.7.{number}"
        run(f"ip address add {address}/32 dev lo")
        flags = f"--advertise {address} --api {address}:6443 --store {address}:2379 --peer {address}:2380"
        joining = rig.wait_for_join_flags("m1") if number > 1 else ""
        process = rig.start_member(
            f"m{number}", f"{flags} {joining}", "", HTTPS_PROXY=proxy.address, HTTP_PROXY=proxy.address
        )
        assert Server("api", 6443, process, address).wait_until_ready().call("GET", "/binnacle/v1/members") == 200
    assert not proxy.requests, proxy.requests
    record()


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit("usage: outgoing.py BINNACLE ETCDCTL")
    enter_sandbox()
    rig = Rig(sys.argv[1])
    store, store_tls = rig.start_store()

    compare_with_kubectl(rig, Proxy(rig), rig.start_apiserver(f"http://127.0.0.1:{store.port}"))
    compare_with_etcdctl(rig, Proxy(rig), store, store_tls, os.path.abspath(sys.argv[2]))
    check_backup(rig, Proxy(rig))
    check_apiserver(rig, Proxy(rig), store)
    check_members(rig, Proxy(rig))
    finish()


if __name__ == "__main__":
    main()
