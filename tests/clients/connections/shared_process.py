"""Checks connections to `binnacle up`, whose store and API server share one process. See README.md."""

import contextlib
import dataclasses
import http.client
import os
import sys

from rig.protocols import Http1, build_write
from rig.servers import CONFIG_MAPS, PATIENCE_S, Rig, Server, enter_sandbox, wait_until
from testbed.checks import finish, record

FILES_MAX = 300


def write(client: Http1) -> str:
    path, body = build_write(client.server)
    client.send("POST", path, f"Content-Length: {len(body)}").socket.sendall(body)
    return client.read()


def check_file_budget(api: Server) -> None:
    writer, watchers = Http1(api), []
    assert write(writer) == "201"
    for server in [api, dataclasses.replace(api, kind="store", port=2379)] * (FILES_MAX // 2):
        with contextlib.suppress(OSError, http.client.HTTPException):
            watchers.append(Http1(server).begin_watch())

    open_files = len(os.listdir(f"/proc/{api.process.pid}/fd"))
    assert len(watchers) > 100 and FILES_MAX - open_files > 100, f"{len(watchers)} watchers, {open_files} open files"
    assert write(writer) == "201"
    watchers.clear()
    api.wait_until_ready()


def check_shutdown_delay(api: Server) -> None:
    """Until the load balancer has noticed, a stopping member must serve writes and watches."""
    watch = Http1(api).send("GET", "/api/v1/secrets?watch=1").read_head()
    api.process.terminate()
    wait_until("/readyz fails", lambda: api.call("GET", "/readyz") == 500)

    assert api.call("POST", "/api/v1/namespaces/default/secrets", {"metadata": {"name": "late"}}) == 201
    assert b'"late"' in watch.readline()
    assert Http1(api).send("GET", CONFIG_MAPS).read() == "200 close"


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: shared_process.py BINNACLE")
    enter_sandbox()
    rig = Rig(sys.argv[1])
    rig.shutdown_delay_s = PATIENCE_S
    api = Server("api", 6443, rig.start_member("member", "", f"prlimit --nofile={FILES_MAX}")).wait_until_ready()

    check_file_budget(api)
    record("a member keeps files for its log")
    check_shutdown_delay(api)
    record("a member serves during its shutdown delay")
    finish()


if __name__ == "__main__":
    main()
