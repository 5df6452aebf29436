"""Starts etcd and kube-apiserver, or Binnacle under their names."""

import atexit
import contextlib
import dataclasses
import http.client
import itertools
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

from testbed import clusters, processes, sandbox, waiting

CHECKOUT = Path(__file__).resolve().parents[4]
CLIENTS = CHECKOUT / "target/clients"
UPSTREAM = {"etcd": CLIENTS / "etcd-3.6", "kube-apiserver": CLIENTS / "kubernetes/bin/kube-apiserver"}
# This address is local too, but unlike 127.0.0.1 it is not exempt from proxies.
ADDRESS = "198.51.100.1"
PATIENCE_S = 120
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
PORTS = itertools.count(20000)
Process = subprocess.Popen[bytes]
wait_until = partial(waiting.wait_until, limit_s=PATIENCE_S, pause_s=0.1, ignoring=(OSError, http.client.HTTPException))


def enter_sandbox() -> None:
    sandbox.enter()
    run(f"ip address add {ADDRESS}/24 dev lo")


def run(command: str) -> str:
    return subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout


def make_context(*protocols: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(protocols)
    return context


@dataclasses.dataclass
class Server:
    """A client port. `kind` is `api`, `store` or `store-tls`."""

    kind: str
    port: int
    process: Process
    host: str = "127.0.0.1"

    def dial(self) -> socket.socket:
        return socket.create_connection((self.host, self.port), PATIENCE_S)

    def connect(self, *protocols: str) -> socket.socket:
        return self.dial() if self.kind == "store" else make_context(*protocols).wrap_socket(self.dial())

    def call(self, method: str, path: str, body: Any = None) -> int:
        with contextlib.closing(http.client.HTTPConnection(self.host, self.port)) as connection:
            connection.sock = self.connect()
            headers = {"Authorization": "Bearer admin"} if self.kind == "api" else {}
            connection.request(method, path, body and json.dumps(body), headers | {"Content-Type": "application/json"})
            response = connection.getresponse()
            response.read()
            return response.status

    def wait_until_ready(self) -> "Server":
        paths = ["/readyz", "/api/v1/namespaces/default"] if self.kind == "api" else ["/health"]
        wait_until(f"the {self.kind} server is ready", lambda: all(self.call("GET", path) == 200 for path in paths))
        return self


class Rig:
    """A directory with keys, tokens and logs. Without `binnacle`, the servers are upstream's."""

    def __init__(self, binnacle: str | None) -> None:
        self.binnacle = binnacle and os.path.abspath(binnacle)
        self.directory = Path(tempfile.mkdtemp())
        self.certificate, self.key, self.tokens = (self.directory / name for name in ("crt", "key", "tokens"))
        self.processes: list[Process] = []
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
        self.shutdown_delay_s = 5
        atexit.register(self.stop)

        for name, program in UPSTREAM.items():
            (self.directory / name).symlink_to(self.binnacle or program)
        self.tokens.write_text('admin,admin,1,"system:masters"\nuser,user,2,"people"\n')
        run(
            f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {self.key} "
            f"-out {self.certificate} -subj /O=system:masters/CN=test "
            f"-addext subjectAltName=IP:127.0.0.1,IP:{ADDRESS},DNS:*.binnacle.test,DNS:kubernetes"
        )

    def start(self, name: str, command: str, **variables: str) -> Process:
        log = self.directory / f"{name}.log"
        process = processes.Process(command.split(), log, cwd=self.directory, env=self.variables | variables).entry
        self.processes.append(process)
        return process

    def write_kubeconfig(self, name: str, cluster: dict[str, Any]) -> None:
        clusters.write_kubeconfig(self.directory / name, {"certificate-authority": "crt"} | cluster)

    def read_log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def start_store(self, flags: str = "", **variables: str) -> tuple[Server, Server]:
        """Returns the ports without and with TLS."""
        plain, secure, peer = (next(PORTS) for _ in range(3))
        command = (
            f"./etcd --data-dir data-{peer} --listen-peer-urls http://127.0.0.1:{peer} "
            f"--listen-client-urls http://0.0.0.0:{plain},https://0.0.0.0:{secure} "
            f"--advertise-client-urls http://{ADDRESS}:{plain} --cert-file crt --key-file key {flags}"
        )
        process = self.start("store", command, **variables)
        return Server("store", plain, process).wait_until_ready(), Server("store-tls", secure, process)

    def start_apiserver(self, stores: str, flags: str = "", **variables: str) -> Server:
        port = next(PORTS)
        command = f"{format_apiserver_command(stores)} --secure-port {port} --advertise-address {ADDRESS} {flags}"
        return Server("api", port, self.start("api", command, **variables)).wait_until_ready()

    def start_member(self, name: str, flags: str, prefix: str = "", **variables: str) -> Process:
        """Runs `binnacle up`, which also accepts the rig's tokens."""
        config = self.directory / "binnacle.yaml"
        config.write_text(
            f"apiserver:\n  token-auth-file: {self.tokens}\n  shutdown-delay-duration: {self.shutdown_delay_s}s\n"
        )
        command = f"{prefix} {self.binnacle} up --dir {name} --status-page off --config {config} {flags}"
        return self.start(name, command, **variables)

    def wait_for_join_flags(self, name: str) -> str:
        pattern = re.compile(r"--join \S+ --token \S+")
        wait_until("the member prints its token", lambda: pattern.search(self.read_log(name)))
        return str(pattern.findall(self.read_log(name))[0])

    def stop(self) -> None:
        for process in reversed(self.processes):
            process.kill()
            process.wait()
        if hasattr(sys, "last_value"):
            processes.print_logs(self.directory)


def format_apiserver_command(stores: str) -> str:
    return (
        f"./kube-apiserver --etcd-servers {stores} --tls-cert-file crt --tls-private-key-file key --client-ca-file crt "
        "--token-auth-file tokens --authorization-mode RBAC --service-cluster-ip-range 10.0.0.0/16 "
        "--service-account-issuer https://kubernetes.default.svc --service-account-signing-key-file key "
        "--service-account-key-file crt"
    )
