"""The control plane of a seed: `binnacle up`, or Kubernetes' programs on our store. Both have simulated nodes."""

import base64
import http.client
import json
import os
import ssl
import time
from pathlib import Path
from typing import Any

from scenes import Json
from seeds import must, until
from testbed.clusters import write_kubeconfig
from testbed.processes import Process

# Nodes are found lost in seconds, not in a minute.
QUICK = {"node-monitor-grace-period": "14s", "node-monitor-period": "1s", "node-eviction-rate": 10}
IDLE_S_MAX = 10
API_SERVER = """
    --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=192.0.2.10 --token-auth-file=tokens
    --tls-cert-file=server.crt --tls-private-key-file=server.key --authorization-mode=RBAC
    --service-account-issuer=https://kubernetes.default.svc --service-account-signing-key-file=server.key
    --service-account-key-file=server.key --service-cluster-ip-range=10.0.0.0/16
"""
NEW_KEY = """
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=server -keyout server.key
    -out server.crt -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
"""


def start(name: str, *words: str) -> None:
    """The process ends with the namespace of the seed."""
    Process(words, Path(f"{name}.log"))


class Plane:
    def __init__(self, program: str) -> None:
        self.program = program
        self.kubernetes = os.environ.get("KUBERNETES")
        self.tls = ssl._create_unverified_context()
        self.connection: http.client.HTTPSConnection | None = None
        self.used_at = 0.0

        if self.kubernetes:
            self.start_servers(self.kubernetes)
        else:
            Path("quick.json").write_text(json.dumps({"controllers": QUICK}))
            must(program, "up", "--detach", "--dir=data", "--status-page=off", "--config=quick.json")
            os.environ["KUBECONFIG"] = os.path.abspath("data/admin.kubeconfig")
            self.tls.load_cert_chain("data/pki/admin.crt", "data/pki/admin.key")

    def start_servers(self, folder: str) -> None:
        must(*NEW_KEY.split())
        Path("tokens").write_text("admin,admin,1,system:masters\n")
        authority = base64.b64encode(Path("server.crt").read_bytes()).decode()
        cluster = {"server": "https://127.0.0.1:6443", "certificate-authority-data": authority}
        write_kubeconfig(Path("kubeconfig"), cluster)
        os.environ["KUBECONFIG"] = os.path.abspath("kubeconfig")

        start("store", self.program, "store", "--data-dir=data", "--unsafe-no-fsync")
        start("kube-apiserver", f"{folder}/kube-apiserver", *API_SERVER.split())
        until("the API server is ready", lambda: self.call("/readyz")[0] == 200, limit_s=180)

    def start_controllers(self) -> None:
        """Call it when the nodes exist, or the simulator would make `node-1`."""
        if not self.kubernetes:
            return

        common = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
        quick = [f"--{flag}={value}" for flag, value in QUICK.items()]
        start("kube-controller-manager", f"{self.kubernetes}/kube-controller-manager", *common, *quick)
        start("kube-scheduler", f"{self.kubernetes}/kube-scheduler", *common)
        start("nodes", self.program, "controllers", "--kubeconfig=kubeconfig", "--controllers=", "--nodes=1")

    def call(self, path: str, method: str = "GET", body: Json | None = None) -> tuple[int, Any]:
        headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
        if self.kubernetes:
            headers["Authorization"] = "Bearer admin"

        # A connection that has failed, or that the server may close as idle, is not used again.
        known = self.connection if time.monotonic() - self.used_at < IDLE_S_MAX else None
        connection = known or http.client.HTTPSConnection("127.0.0.1:6443", context=self.tls)
        self.connection = None
        connection.request(method, path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        text = response.read()
        self.connection, self.used_at = connection, time.monotonic()
        return response.status, json.loads(text) if text.startswith(b"{") else text

    def items(self, path: str) -> list[Json]:
        return list(self.call(path)[1]["items"])
