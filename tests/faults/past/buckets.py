#!/usr/bin/env python3
"""Backs up to a mock of S3 over HTTPS, with the kind of credentials and the obstacle that the seed chooses."""

import hashlib
import json
import os
import re
import shutil
import signal
import ssl
import threading
import time
from base64 import b64encode
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import ClassVar
from urllib.parse import parse_qsl, unquote, urlsplit

from member import Member, encoded, set_clock
from seeds import main, must
from testbed.checks import require

ADDRESS = "https://127.0.0.1:9000"
ROLE = {"AccessKeyId": "of-role", "SecretAccessKey": "s", "Token": "t", "Expiration": "2099-01-01T00:00:00Z"}
# Every address is that of the mock.
CREDENTIALS = [
    {"AWS_ACCESS_KEY_ID": "of-role", "AWS_SECRET_ACCESS_KEY": "s"},
    {"AWS_WEB_IDENTITY_TOKEN_FILE": "token", "AWS_ROLE_ARN": "arn:role", "AWS_ENDPOINT_URL_STS": f"{ADDRESS}/sts"},
    {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{ADDRESS}/pod", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "token"},
    {"AWS_EC2_METADATA_DISABLED": "false", "AWS_EC2_METADATA_SERVICE_ENDPOINT": f"{ADDRESS}/"},
]
Answer = tuple[int, bytes]


class Bucket(BaseHTTPRequestHandler):
    """The bucket `b` has Object Lock, so it takes no file without a checksum."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    files: ClassVar[dict[str, bytes]] = {}
    may_delete = True
    room_bytes = 1 << 30
    slow_until_s = 0.0

    def log_message(self, *_: object) -> None:
        pass

    def serve(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.more_headers = {"ETag": '"1"', "Last-Modified": self.date_time_string()}
        status, body = self.answer() if self.path.startswith("/b") else (200, self.credentials().encode())

        self.send_response(status)
        for name, value in {**self.more_headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = serve

    def credentials(self) -> str:
        if self.path.startswith("/sts"):
            fields = "".join(f"<{name}>{value}</{name}>" for name, value in {**ROLE, "SessionToken": "t"}.items())
            result = f"<AssumeRoleWithWebIdentityResult><Credentials>{fields}</Credentials></AssumeRoleWithWebIdentityResult>"
            return f"<AssumeRoleWithWebIdentityResponse>{result}</AssumeRoleWithWebIdentityResponse>"
        return json.dumps(ROLE) if self.path.endswith(("/pod", "/role")) else "role"

    def answer(self) -> Answer:
        url = urlsplit(self.path)
        name, query = unquote(url.path)[3:], dict(parse_qsl(url.query, keep_blank_values=True))
        if "Credential=of-role/" not in self.headers.get("authorization", ""):
            return refusal(403, "InvalidAccessKeyId")
        if time.monotonic() < Bucket.slow_until_s:
            return refusal(503, "SlowDown")

        if "list-type" in query:
            return self.list(query)
        if "delete" in query:
            return self.delete()
        return self.put(name) if self.command == "PUT" else self.get(name)

    def put(self, name: str) -> Answer:
        if self.headers.get("x-amz-checksum-sha256") != b64encode(hashlib.sha256(self.body).digest()).decode():
            return refusal(400, "InvalidRequest")
        if used_bytes() + len(self.body) > Bucket.room_bytes:
            return refusal(403, "QuotaExceeded")
        if self.headers.get("if-none-match") and name in self.files:
            return refusal(412, "PreconditionFailed")
        self.files[name] = self.body
        return 200, b""

    def get(self, name: str) -> Answer:
        if (content := self.files.get(name)) is None:
            return refusal(404, "NoSuchKey")
        first, last = map(int, re.findall(r"\d+", self.headers["range"]))
        self.more_headers["Content-Range"] = f"bytes {first}-{last}/{len(content)}"
        return 206, content[first : last + 1]

    def delete(self) -> Answer:
        rows = ""
        for name in re.findall("<Key>(.*?)</Key>", self.body.decode()):
            if Bucket.may_delete:
                self.files.pop(name, None)
                rows += f"<Deleted><Key>{name}</Key></Deleted>"
            else:
                rows += f"<Error><Key>{name}</Key><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"
        return 200, f"<DeleteResult>{rows}</DeleteResult>".encode()

    def list(self, query: dict[str, str]) -> Answer:
        prefix, files = query.get("prefix", ""), dict(self.files)
        names = sorted(name for name in files if name.startswith(prefix) and name > query.get("start-after", ""))
        if "delimiter" in query:
            folders = {prefix + name.removeprefix(prefix).partition("/")[0] for name in names}
            rows = [f"<CommonPrefixes><Prefix>{folder}/</Prefix></CommonPrefixes>" for folder in folders]
        else:
            time_row = "<LastModified>2020-01-01T00:00:00Z</LastModified>"
            rows = [
                f"<Contents><Key>{name}</Key><Size>{len(files[name])}</Size>{time_row}</Contents>" for name in names
            ]
        return 200, f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode()


def refusal(status: int, code: str) -> Answer:
    return status, f"<Error><Code>{code}</Code></Error>".encode()


def used_bytes() -> int:
    return sum(map(len, list(Bucket.files.values())))


def serve() -> None:
    key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout s3.key -out s3.crt"
    must("openssl", "req", "-x509", *key.split(), "-subj", "/CN=s3", "-addext", "subjectAltName=IP:127.0.0.1")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("s3.crt", "s3.key")

    server = ThreadingHTTPServer(("127.0.0.1", 9000), Bucket)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    server.handle_error = lambda *_: None  # type: ignore[method-assign]
    threading.Thread(target=server.serve_forever, daemon=True).start()


def start(program: str) -> Member:
    return Member(program, "data", 2379, "--backup-to=s3://b/p", "--backup-retention=6s")


def generate(program: str, seed: int, counts: Counter[str]) -> None:
    serve()
    Path("token").write_text("of-the-pod")
    os.environ.update(CREDENTIALS[seed % len(CREDENTIALS)], AWS_ENDPOINT_URL=ADDRESS, AWS_CA_BUNDLE="s3.crt")
    set_clock(0)

    obstacle = ["full", "no deletion"][seed % 2]
    Bucket.may_delete = obstacle != "no deletion"
    member = start(program)
    for second in range(14):
        revision = member.call("kv/put", key=encoded("k"), value=encoded(os.urandom(10_000).hex()))["header"][
            "revision"
        ]
        if second == 5 and obstacle == "full":
            Bucket.room_bytes = used_bytes()
            member.stop(signal.SIGKILL)
            member = start(program)
        member.wait_for_backup(int(revision))
        member.call("kv/compaction", revision=revision, physical=True)

    require(obstacle == "full" or member.backup()["failures_total"] == 0, "a refused deletion counts as a failure")
    member.stop(signal.SIGTERM)

    Bucket.slow_until_s = time.monotonic() + 2
    output = must(program, "backup", "restore", "s3://b/p", "--data-dir=restored")
    require(f"restored revision {revision} " in output, output)
    shutil.rmtree("restored")
    counts[obstacle] += 1


if __name__ == "__main__":
    main(generate, __doc__)
