"""Starts the real etcd and kube-apiserver, and sends requests to them."""

import contextlib
import http.client
import json
import os
import pathlib
import ssl
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from testbed.clusters import format_store_flags, free_port
from testbed.processes import Process
from testbed.waiting import attempts

from compare.values import Json
from compare.wire import described

JSON = "application/json"
MERGE = "application/merge-patch+json"
STRATEGIC = "application/strategic-merge-patch+json"
APPLY = "application/apply-patch+yaml"
JSON_PATCH = "application/json-patch+json"
RELEASE = "1.36.3"
# A user's token is its name.
ADMIN = "admin"
FLAGS = {
    "advertise-address": "192.0.2.10",
    "allow-privileged": "true",
    "authorization-mode": "RBAC",
    "disable-admission-plugins": "ServiceAccount,TaintNodesByCondition",
    "service-account-issuer": "https://kubernetes.default.svc",
    "service-cluster-ip-range": "10.0.0.0/24",
    "token-auth-file": "tokens",
}


def programs(release: str = RELEASE) -> pathlib.Path:
    """The folder that `cargo xtask upstream` fills."""
    of_user = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache")
    return pathlib.Path(os.environ.get("BINNACLE_UPSTREAM") or of_user / "binnacle/upstream") / release


@dataclass(frozen=True)
class Setup:
    """How an API server is started, ours and the real one alike. It runs in the folder that has the files."""

    flags: Mapping[str, str] = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict)
    # Names with their groups.
    users: Mapping[str, list[str]] = field(default_factory=dict)
    release: str = RELEASE

    def on(self, release: str) -> "Setup":
        """The real server of another release, and ours with the flag for it. An empty text changes nothing."""
        flags = {"emulated-version": release.rpartition(".")[0], **self.flags}
        return replace(self, release=release, flags=flags) if release else self

    def arguments(self) -> list[str]:
        return [f"--{name}={value}" for name, value in {**FLAGS, **self.flags}.items()]

    def all_files(self) -> dict[str, str]:
        users = {ADMIN: ["system:masters"], **self.users}
        lines = [f"{name},{name},1" + (f',"{",".join(groups)}"' if groups else "") for name, groups in users.items()]
        return {"tokens": "\n".join(lines) + "\n", **self.files}


@dataclass(frozen=True)
class Request:
    method: str
    url: str
    # A string is sent as it is.
    body: Json = None
    # Empty: no such header. The same holds for the user and `Authorization`.
    content_type: str = JSON
    user: str = ADMIN
    headers: tuple[tuple[str, str], ...] = ()
    # The names of headers. With any, the answer's body is a description of what was on the wire.
    observed: tuple[str, ...] = ()


@dataclass(frozen=True)
class Answer:
    code: int
    # A string if it is no JSON object.
    body: Json
    warnings: list[str]

    @property
    def ok(self) -> bool:
        return 200 <= self.code < 300


class Server:
    """One connection to a throwaway API server, whose certificate is not checked."""

    def __init__(self, port: int) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        self.port = port
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=70)

    def send(self, request: Request) -> Answer:
        """Code 0 stands for a connection that broke twice, as it does when the server panics."""
        text = request.body if isinstance(request.body, str) else json.dumps(request.body, separators=(",", ":"))
        body = b"" if request.body is None else text.encode()
        usual = {"Authorization": request.user and f"Bearer {request.user}", "Content-Type": request.content_type}
        usual |= {"User-Agent": "compare", "Content-Length": str(len(body))}
        headers = [(name, value) for name, value in usual.items() if value] + list(request.headers)
        failure = ""
        for _ in range(2):
            try:
                self.connection.putrequest(request.method, request.url, skip_accept_encoding=True)
                for name, value in headers:
                    self.connection.putheader(name, value)
                self.connection.endheaders(body)
                response = self.connection.getresponse()
                text = response.read().decode(errors="replace")
            except (OSError, http.client.HTTPException) as error:
                self.connection.close()
                failure = repr(error)
                continue
            warnings = [each.encode("latin-1").decode() for each in response.headers.get_all("Warning") or []]
            if request.observed:
                return Answer(response.status, described(request.observed, response.headers, text), warnings)
            try:
                return Answer(response.status, json.loads(text) if text[:1] == "{" else text, warnings)
            except json.JSONDecodeError:
                return Answer(response.status, text, warnings)
        return Answer(0, failure, [])

    def wait(self, request: Request, until: Callable[[Answer], bool], seconds: float = 60) -> Answer:
        for _ in attempts(seconds, 0.2):
            if until(answer := self.send(request)):
                return answer
        raise TimeoutError(f"{request.url}: {answer.code} {str(answer.body)[:300]}")


@contextlib.contextmanager
def running(program: pathlib.Path, arguments: list[str], work: pathlib.Path, counts: pathlib.Path) -> Iterator[None]:
    """Runs in `work`, with its log there. When it is stopped, it writes into `counts` which statements have run."""
    if not program.exists():
        raise SystemExit(f"{program} is missing: run `cargo xtask upstream`")
    counts.mkdir(parents=True, exist_ok=True)
    # Less time goes into collecting garbage.
    environment = {**os.environ, "GOCOVERDIR": str(counts), "GOGC": "400"}
    process = Process([program, *arguments], work / f"{program.name}.log", cwd=work, env=environment)
    try:
        yield
    finally:
        if not process.is_running():
            print(f"{program.name} has ended: {process.output()[-2000:]}")
        try:
            process.stop(limit_s=90)
        except subprocess.TimeoutExpired:
            process.kill()


@contextlib.contextmanager
def real_server(setup: Setup, counts: pathlib.Path) -> Iterator[Server]:
    folder = programs(setup.release)
    with contextlib.ExitStack() as stack:
        work = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for name, text in setup.all_files().items():
            (work / name).write_text(text)
        key = ["openssl", "ecparam", "-genkey", "-noout", "-name", "prime256v1", "-out", "accounts.key"]
        subprocess.run(key, check=True, cwd=work)
        store, peer, port = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}", free_port()
        etcd = [*format_store_flags(store, peer), "--unsafe-no-fsync"]
        stack.enter_context(running(folder / "etcd", etcd, work, counts))
        own = [f"--etcd-servers={store}", "--cert-dir=.", "--bind-address=127.0.0.1", f"--secure-port={port}"]
        own += ["--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key"]
        own += ["--shutdown-watch-termination-grace-period=1s"]
        stack.enter_context(running(folder / "kube-apiserver", own + setup.arguments(), work, counts))
        server = Server(port)
        stack.callback(server.connection.close)
        server.wait(Request("GET", "/readyz"), lambda answer: answer.ok, 180)
        yield server
