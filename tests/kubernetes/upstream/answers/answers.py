#!/usr/bin/env python3
"""Compares our API server with the recorded answers of a real kube-apiserver.

check    starts a fresh store and API server from a binary, sends the recorded requests in order, and fails
         unless exactly the answers differ that known-differences.json lists
replay   the same against a fresh server that runs already (../README.md says with which flags)
record   sends the requests of a file to a server and writes a new file with its answers

Only servers on loopback are asked. Values that differ between runs (uids, times, resource versions, allocated
addresses, ports and names, tokens) are replaced before comparing.
"""

from __future__ import annotations

import argparse
import http.client
import json
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.parse
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeAlias

from testbed.clusters import format_store_flags, free_port
from testbed.processes import Process
from testbed.waiting import wait_until

# What json.loads returns.
Json: TypeAlias = Any

RECORDED = Path(__file__).with_name("answers.jsonl")
KNOWN = RECORDED.with_name("known-differences.json")
# What a kube-apiserver runs without being asked
PLUGINS = "NodeRestriction,ServiceAccount,TaintNodesByCondition"
TOKENS = 'admin-token,admin,1,"system:masters"\njiang-token,jiang,2,"dev"\nnode-token,system:node:n1,3,"system:nodes"\n'

UID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")
SERVICE_ADDRESS = re.compile(r"10\.0\.0\.\d+")
# The five characters that a server appends to a generateName.
SUFFIX = "[bcdfghjklmnpqrstvwxz2456789]{5}"
# How much of a generateName they leave.
GENERATED_MAX = 58
VOLATILE = {
    "resourceVersion": "<rv>",
    "uid": "<uid>",
    "nodePort": "<port>",
    "healthCheckNodePort": "<port>",
    "continue": "<continue>",
    "token": "<token>",
    "serverAddress": "<address>",
}
# An API group that Kubernetes does not have.
OWN_GROUP = "scheduling.binnacle.dev"
# Hashes of a server's own documents, and who wrote which field: only the cases of server-side apply compare the latter.
IGNORED = {"storageVersionHash", "hash"}


@dataclass(frozen=True)
class Case:
    """One line of the file: a request, and what the real server answered."""

    area: str
    name: str
    method: str
    path: str
    body: Json = None
    headers: dict[str, str] = field(default_factory=dict)
    token: str = "admin-token"
    # Members of the answer's body that are compared; all of them if empty.
    keep: tuple[str, ...] = ()
    # Seconds to wait after the request, for what servers do on their own.
    pause: float = 0
    answer: Json = None

    @staticmethod
    def read(line: str) -> Case:
        members = json.loads(line)
        members["keep"] = tuple(members.get("keep", ()))
        return Case(**members)

    def prefix(self) -> str:
        """The name that the server completes, if the request leaves that to it."""
        metadata = self.body.get("metadata") if isinstance(self.body, dict) else None
        return str(metadata.get("generateName") or "") if isinstance(metadata, dict) else ""


class Server:
    """A connection to the API server, made again when it breaks."""

    def __init__(self, url: str) -> None:
        parts = urllib.parse.urlsplit(url)
        if parts.hostname not in ("127.0.0.1", "localhost", "::1") or parts.port is None:
            raise SystemExit(f"{url} is not a port on loopback")
        self.host, self.port = parts.hostname, parts.port
        # Certificates are not what is compared.
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname = False
        self.context.verify_mode = ssl.CERT_NONE
        self.connection: http.client.HTTPSConnection | None = None
        # What later paths name in braces: `{continue}` of the last list, `{list}`, its version.
        self.known: dict[str, str] = {}

    def send(self, case: Case) -> tuple[http.client.HTTPResponse, bytes]:
        headers = {"Accept": "application/json", "User-Agent": "answers/1"}
        if case.token:
            headers["Authorization"] = f"Bearer {case.token}"
        body = None
        if case.body is not None:
            headers["Content-Type"] = "application/json"
            body = (case.body if isinstance(case.body, str) else json.dumps(case.body)).encode()
        headers.update(case.headers)
        if self.connection is None:
            self.connection = http.client.HTTPSConnection(self.host, self.port, timeout=20, context=self.context)
        path = re.sub(r"\{(\w+)\}", lambda name: urllib.parse.quote(self.known.get(name[1], "")), case.path)
        self.connection.request(case.method, path, body, headers)
        response = self.connection.getresponse()
        return response, response.read()

    def ask(self, case: Case) -> Json:
        """The answer in the form in which it is recorded."""
        for _ in range(2):
            try:
                response, text = self.send(case)
                break
            except (http.client.HTTPException, OSError) as error:
                self.connection, problem = None, type(error).__name__
        else:
            return {"code": 0, "body": f"no answer: {problem}"}
        answer: dict[str, Json] = {"code": response.status}
        if warnings := response.headers.get_all("Warning"):
            answer["warnings"] = warnings
        media_type = (response.getheader("Content-Type") or "").split(";")[0]
        if media_type != "application/json":
            answer["type"] = media_type
        # A watch answers with a line for each event.
        is_stream = "watch" in case.path and response.status == 200 and text
        answer["body"] = self.parsed(text.splitlines() if is_stream else text)
        if case.keep and isinstance(answer["body"], dict):
            answer["body"] = {name: answer["body"].get(name) for name in case.keep}
        return answer

    def parsed(self, text: bytes | list[bytes]) -> Json:
        """Remembers what later paths name."""
        if isinstance(text, list):
            return [self.parsed(line) for line in text]
        try:
            body = json.loads(text)
        except ValueError:
            return text.decode(errors="replace")[:300]
        if isinstance(body, dict) and "items" in body:
            metadata = body.get("metadata", {})
            self.known = {"continue": metadata.get("continue", ""), "list": metadata.get("resourceVersion", "")}
        return body


def normal(value: Json, case: Case, key: str = "") -> Json:
    """The answer without what differs between two runs of the same server."""
    if isinstance(value, list) and key == "causes":
        # kube-apiserver judges some kinds twice and names each fault as often.
        value = [cause for index, cause in enumerate(value) if cause not in value[:index]]
    if isinstance(value, dict):
        members = {name: member(item, case, name) for name, item in value.items() if not ignored(name, value, case)}
        made, name = value.get("generateName"), members.get("name")
        if isinstance(made, str) and isinstance(name, str):
            members["name"] = re.sub(f"^{re.escape(made[:GENERATED_MAX])}{SUFFIX}$", f"{made}<id>", name)
        return members
    if isinstance(value, list):
        theirs = (item for item in value if not (isinstance(item, dict) and item.get("name") == OWN_GROUP))
        return [normal(item, case, key) for item in theirs]
    return text(value, case, key) if isinstance(value, str) else value


def ignored(name: str, owner: dict[str, Json], case: Case) -> bool:
    # The description of a table's column is in one's own words.
    column = name == "description" and "priority" in owner
    return column or name in IGNORED or (name == "managedFields" and case.area != "apply")


def member(value: Json, case: Case, name: str) -> Json:
    if name in VOLATILE and value and not isinstance(value, (dict, list)):
        return VOLATILE[name]
    return normal(value, case, name)


def text(value: str, case: Case, key: str) -> str:
    value = TIME.sub("<time>", UID.sub("<uid>", value))
    if prefix := case.prefix():
        value = re.sub(re.escape(prefix) + SUFFIX + r"\b", prefix + "<id>", value)
    if key in ("clusterIP", "clusterIPs", "ip", "cells") and SERVICE_ADDRESS.fullmatch(value):
        return "<ip>"
    value = re.sub(f"kube-api-access-{SUFFIX}", "kube-api-access-<id>", value)
    if key == "cells" and re.fullmatch(r"\d+s", value):
        return "<age>"
    if key in ("message", "name"):
        value = re.sub(r"(version: )\d+( \(\d+\))?", r"\1<rv>", value)
        value = re.sub(r"(current: |in record \()\d+", r"\1<rv>", value)
    return value


def differences(expected: Json, got: Json, path: str = "") -> Iterator[str]:
    if isinstance(expected, dict) and isinstance(got, dict):
        for name in sorted(expected.keys() | got.keys()):
            if name not in got:
                yield f"{path}.{name}: missing, expected {short(expected[name])}"
            elif name not in expected:
                yield f"{path}.{name}: unexpected {short(got[name])}"
            else:
                yield from differences(expected[name], got[name], f"{path}.{name}")
    elif isinstance(expected, list) and isinstance(got, list):
        if path.endswith(".managedFields"):
            expected, got = sorted(expected, key=manager), sorted(got, key=manager)
        if len(expected) != len(got):
            yield f"{path}: {len(got)} items, expected {len(expected)}"
        for index, (left, right) in enumerate(zip(expected, got, strict=False)):
            yield from differences(left, right, f"{path}[{index}]")
    elif expected != got:
        yield f"{path}: {short(got)}, expected {short(expected)}"


def manager(entry: Json) -> list[str]:
    """Both servers order entries by the second of their write, which differs from run to run."""
    names = ("operation", "manager", "apiVersion", "subresource")
    return [str(entry.get(name)) for name in names] if isinstance(entry, dict) else []


def compare(expected: Json, got: Json) -> Iterator[str]:
    """Where one side refused, its reason says more than the fields."""
    if expected["code"] == got["code"]:
        yield from differences(expected, got)
    else:
        for side, answer in (("got", got), ("expected", expected)):
            body = answer.get("body")
            message = body.get("message", "") if isinstance(body, dict) else body
            yield f"{side} {answer['code']} {short(message)}"


def short(value: Json) -> str:
    shown = json.dumps(value, ensure_ascii=False)
    return shown if len(shown) <= 300 else shown[:300] + "..."


def cases(file: Path) -> list[Case]:
    return [Case.read(line) for line in file.read_text(encoding="utf-8").splitlines()]


def replay(url: str, arguments: argparse.Namespace) -> int:
    """Prints the first differences and a line per area; the status is 1 unless exactly the known answers differ."""
    server = Server(url)
    known: dict[str, Json] = json.loads(KNOWN.read_text(encoding="utf-8")).get(arguments.file.name, {})
    equal: Counter[str] = Counter()
    total: Counter[str] = Counter()
    seen: Counter[str] = Counter()
    unexpected: list[str] = []
    for case in cases(arguments.file):
        got = normal(server.ask(case), case)
        time.sleep(case.pause)
        if case.area == "setup":
            continue
        name = f"{case.area} · {case.name}"
        seen[name] += 1
        name += f" ({seen[name]})" if seen[name] > 1 else ""
        found = list(compare(normal(case.answer, case), got))
        total[case.area] += 1
        equal[case.area] += not found
        # A known answer may differ only in the places that are listed.
        places = known.pop(name, {}).get("places", [])
        if sorted({line.split(": ")[0] for line in found}) == sorted(places):
            continue
        unexpected.append(name)
        if len(unexpected) <= arguments.show and arguments.area in ("", case.area):
            print(f"{name}: {case.method} {case.path}" + (f", listed as different in {places}" if places else ""))
            print("\n".join(f"    {line}" for line in found[: arguments.lines] or ["is equal"]))
    for area, count in total.items():
        print(f"{area:12} {equal[area]:4} of {count}")
    unexpected += [f"{name}, which is not recorded" for name in known]
    for name in unexpected:
        print(f"not as {KNOWN.name} says: {name}")
    print(f"answers: {total.total() - len(unexpected)} passed, {len(unexpected)} failed")
    return int(bool(unexpected) or not total or equal.total() < arguments.least)


def record(url: str, file: Path, out: Path) -> int:
    server = Server(url)
    with out.open("w", encoding="utf-8") as lines:
        for line in file.read_text(encoding="utf-8").splitlines():
            case = Case.read(line)
            answer = normal(server.ask(case), case)
            time.sleep(case.pause)
            lines.write(json.dumps({**json.loads(line), "answer": answer}, ensure_ascii=False) + "\n")
    return 0


def wait_until_ready(url: str, process: Process) -> None:
    def is_ready() -> bool:
        if not process.is_running():
            raise SystemExit(f"the API server has exited:\n{process.output()[-2000:]}")
        return Server(url).send(Case("", "", "GET", "/readyz"))[0].status == 200

    wait_until("the API server is ready", is_ready, ignoring=(http.client.HTTPException, OSError))


@contextmanager
def fresh_server(binary: Path) -> Iterator[str]:
    """Runs the binary as `etcd` and as `kube-apiserver` on an empty directory; gives the API server's URL."""
    directory = Path(tempfile.mkdtemp(prefix="answers-"))
    processes: list[Process] = []

    def start(name: str, *flags: str) -> Process:
        (directory / name).symlink_to(binary.resolve())
        processes.append(Process([directory / name, *flags], directory / f"{name}.log", cwd=directory))
        return processes[-1]

    try:
        (directory / "tokens").write_text(TOKENS)
        certificates = directory / "certificates"
        certificates.mkdir()
        key = certificates / "apiserver.key"
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-keyout", key,
             "-out", certificates / "apiserver.crt"],
            check=True, capture_output=True,
        )  # fmt: skip
        store, peer, secure = (free_port() for _ in range(3))
        store_url, peer_url = f"http://127.0.0.1:{store}", f"http://127.0.0.1:{peer}"
        start("etcd", "--data-dir=data", *format_store_flags(store_url, peer_url, "m"))
        server = start(
            "kube-apiserver", f"--etcd-servers={store_url}", f"--cert-dir={certificates}", "--bind-address=127.0.0.1",
            "--advertise-address=192.0.2.10", f"--secure-port={secure}", "--token-auth-file=tokens",
            "--authorization-mode=Node,RBAC", f"--enable-admission-plugins={PLUGINS}",
            "--service-account-issuer=https://kubernetes.default.svc", f"--service-account-signing-key-file={key}",
            f"--service-account-key-file={key}", "--service-cluster-ip-range=10.0.0.0/24",
        )  # fmt: skip
        url = f"https://127.0.0.1:{secure}"
        wait_until_ready(url, server)
        yield url
    finally:
        for process in reversed(processes):
            process.stop()
        shutil.rmtree(directory)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    compare = argparse.ArgumentParser(add_help=False)
    compare.add_argument("--area", default="", help="show differences of this area only")
    compare.add_argument("--show", type=int, default=20, help="most cases whose differences are shown")
    compare.add_argument("--lines", type=int, default=6, help="most differences per case")
    compare.add_argument("--least", type=int, default=0, help="also fail if fewer answers are equal")
    compare.add_argument("--file", type=Path, default=RECORDED)
    commands.add_parser("check", parents=[compare]).add_argument("binary", type=Path)
    commands.add_parser("replay", parents=[compare]).add_argument("url")
    recording = commands.add_parser("record")
    recording.add_argument("url")
    recording.add_argument("out", type=Path)
    recording.add_argument("--file", type=Path, default=RECORDED, help="where the requests are")
    arguments = parser.parse_args()
    if arguments.command == "record":
        return record(arguments.url, arguments.file, arguments.out)
    if arguments.command == "replay":
        return replay(arguments.url, arguments)
    with fresh_server(arguments.binary) as url:
        return replay(url, arguments)


if __name__ == "__main__":
    sys.exit(main())
