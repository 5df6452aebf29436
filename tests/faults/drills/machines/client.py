"""HTTPS requests to the API server and the store of one machine, with the certificates in its folder."""

import http.client
import json
import ssl
from typing import Any

from testbed.network import create_socket

from .machine import Machine

TIMEOUT_S = 6
# Secrets, so that a lost encryption key shows as well.
SECRETS = "/api/v1/namespaces/default/secrets"


def api(machine: Machine, path: str, body: object = None) -> Any:
    return request(machine, 6443, "admin", path, body)


def store_range(machine: Machine, **fields: object) -> Any:
    """A linearizable read of all keys."""
    return request(machine, 2379, "store/member", "/v3/kv/range", {"key": "AA==", "range_end": "AA==", **fields})


def request(machine: Machine, port: int, identity: str, path: str, body: object) -> Any:
    """GET, or POST with a body. Returns None unless the member answers with success."""
    if not machine.is_running():
        return None

    # The laws also cover a member with a wrong CA or clock.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE

    try:
        context.load_cert_chain(machine.folder / f"pki/{identity}.crt", machine.folder / f"pki/{identity}.key")
        with context.wrap_socket(create_socket(machine.host.init)) as stream:
            stream.settimeout(TIMEOUT_S)
            stream.connect(("127.0.0.1", port))
            connection = http.client.HTTPConnection("127.0.0.1", port)
            connection.sock = stream

            if body is None:
                connection.request("GET", path)
            else:
                connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            with connection.getresponse() as response:
                if response.status >= 300:
                    return None
                return response.read() if path == "/readyz" else json.load(response)
    except (OSError, http.client.HTTPException):
        return None
