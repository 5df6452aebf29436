"""Runs a store, API servers and controller managers of Binnacle and of upstream in any combination."""

import contextlib
import json
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlencode

from testbed.clusters import format_store_flags, free_port, write_kubeconfig
from testbed.processes import Process, print_logs
from testbed.waiting import wait_until

from compare.servers import ADMIN, JSON, MERGE, Request, Server, Setup
from compare.values import Json

KEYS = {"keys": [{"name": "test", "secret": "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE="}]}
ENCRYPTED = {"secrets": "aescbc", "serviceaccounts": "aesgcm", "podtemplates": "secretbox"}


class ApiServer(Server):
    def __init__(self, port: int, process: Process, kubeconfig: Path) -> None:
        super().__init__(port)
        self.process, self.kubeconfig = process, kubeconfig

    def call(self, method: str, path: str, body: Json = None, **query: object) -> Json:
        """Returns the body of a response that must be successful."""
        answer = self.send(Request(method, f"{path}?{urlencode(query)}", body, MERGE if method == "PATCH" else JSON))
        assert answer.ok, f"{method} {path} {query}: {answer.code} {answer.body}"
        return answer.body

    def wait_for(self, path: str) -> None:
        wait_until(f"{path} is served", lambda: self.send(Request("GET", path)).ok)


class Servers:
    def __init__(self, work: Path, stack: contextlib.ExitStack) -> None:
        self.work, self.stack = work, stack
        self.store_url, self.peer_url = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        resources = [{"resources": [name], "providers": [{cipher: KEYS}]} for name, cipher in ENCRYPTED.items()]
        encryption = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration"}
        for name, text in (
            Setup(files={"encryption": json.dumps(encryption | {"resources": resources})}).all_files().items()
        ):
            (work / name).write_text(text)
        command = "openssl req -x509 -nodes -newkey rsa:2048 -keyout key -out crt -subj /CN=test -addext"
        subprocess.run([*command.split(), "subjectAltName=IP:127.0.0.1"], cwd=work, check=True, capture_output=True)

    def start(self, binary: Path, name: str, flags: list[str]) -> Process:
        """`binary` is Binnacle, or a directory with the upstream binary `name`."""
        executable = (binary / name if binary.is_dir() else binary).absolute()
        process = Process([name, *flags], self.work / f"{name}.log", executable=executable, cwd=self.work)
        self.stack.callback(process.kill)
        return process

    def start_store(self, binary: Path) -> Process:
        return self.start(binary, "etcd", [*format_store_flags(self.store_url, self.peer_url), "--data-dir=data"])

    def compact(self, revision: int) -> None:
        body = json.dumps({"revision": revision, "physical": True}).encode()
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        opener.open(f"{self.store_url}/v3/kv/compaction", body).close()

    def start_api_server(self, binary: Path, *more: str) -> ApiServer:
        port = free_port()
        flags = f"""--etcd-servers={self.store_url} --bind-address=127.0.0.1 --secure-port={port} --cert-dir=.
            --tls-cert-file=crt --tls-private-key-file=key --client-ca-file=crt --etcd-compaction-interval=0
            --service-account-key-file=key --service-account-signing-key-file=key
            --encryption-provider-config=encryption"""
        process = self.start(binary, "kube-apiserver", [*flags.split(), *Setup().arguments(), *more])
        server = ApiServer(port, process, self.work / f"{port}.kubeconfig")
        cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(self.work / "crt")}
        write_kubeconfig(server.kubeconfig, cluster, ADMIN)
        for path in ("/readyz", "/api/v1/namespaces/default"):
            server.wait_for(path)
        return server

    @contextlib.contextmanager
    def run_controllers(self, binary: Path, server: ApiServer, names: str) -> Iterator[None]:
        flags = f"""--kubeconfig={server.kubeconfig} --controllers={names} --leader-elect=false --secure-port=0
            --service-account-private-key-file=key --root-ca-file=crt"""
        process = self.start(binary, "kube-controller-manager", flags.split())
        try:
            yield
        finally:
            process.kill()


@contextlib.contextmanager
def open_servers() -> Iterator[Servers]:
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        try:
            yield Servers(Path(work), stack)
        except Exception:
            print_logs(Path(work))
            raise
