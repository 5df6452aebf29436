"""Each scenario uses one connection in some way, and returns what the client sees."""

import contextlib
import http.client
import re
import socket
import ssl
import time
from collections.abc import Callable
from functools import partial

from testbed.waiting import attempts

from .protocols import (
    DATA,
    END_STREAM,
    RST_STREAM,
    Http1,
    Http2,
    build_write,
    format_frame,
    measure_until_closed,
)
from .servers import CONFIG_MAPS, Server, make_context, run

Scenario = Callable[[Server], str]
# This is longer than every timer of the servers.
OBSERVED_S = 330
LARGE_LIST = "/api/v1/namespaces/kube-public/configmaps"


def get(path: str, headers: list[str], server: Server) -> str:
    client = Http1(server)
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        client.send("GET", path, *headers)
    return client.read_and_reuse()


def send_bytes(request: bytes, server: Server) -> str:
    client = Http1(server)
    client.socket.sendall(request)
    return client.read_and_reuse()


def pipeline(server: Server) -> str:
    client, (path, body) = Http1(server), build_write(server)
    posts = [client.format("POST", at, f"Content-Length: {len(body)}") + body for at in ("/apis/none/v1/things", path)]
    client.socket.sendall(b"".join(posts) + b"\r\n" + client.format("GET", "/version", "Connection: close"))
    return ", ".join(re.findall(r"HTTP/1.1 (\d+)", client.socket.makefile().read()))


def half_close(server: Server) -> str:
    client = Http1(server).send("GET", "/version")
    socket.socket.shutdown(client.socket, socket.SHUT_WR)
    return client.read()


def post(server: Server, size_bytes: int = 20_000, token: str = "admin", path: str = "", chunked: bool = False) -> str:
    """Sends the body in parts, as it arrives over a network."""
    client, (usual_path, body) = Http1(server), build_write(server, size_bytes)
    framing = "Transfer-Encoding: chunked" if chunked else f"Content-Length: {len(body)}"
    client.send("POST", path or usual_path, framing, token=token)
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        for part in (body[:5000], body[5000:], b""):
            time.sleep(0.05)
            client.socket.sendall(b"%x\r\n%s\r\n" % (len(part), part) if chunked else part)
    return client.read_and_reuse()


def expect_continue(server: Server) -> str:
    path, body = build_write(server)
    client = Http1(server).send("POST", path, f"Content-Length: {len(body)}", "Expect: 100-continue")
    interim = client.socket.recv(100).split()[1].decode()
    client.socket.sendall(body)
    return f"{interim}, {client.read_and_reuse()}"


def withhold_body(path: str, headers: list[str], server: Server) -> str:
    return Http1(server).send("POST", path, "Content-Length: 100", *headers).read()


def upgrade_to_websocket(server: Server) -> str:
    path = "/api/v1/namespaces?watch=1" if server.kind == "api" else "/v3/watch"
    headers = ["Connection: Upgrade", "Upgrade: websocket", "Origin: https://localhost", "Sec-WebSocket-Version: 13"]
    client = Http1(server).send("GET", path, *headers, f"Sec-WebSocket-Key: {'A' * 22}==")
    reader = client.socket.makefile("rb")
    status = reader.readline().split()[1].decode()
    http.client.parse_headers(reader)
    # This is a ping with the text "hi".
    client.socket.sendall(b"\x89\x82\0\0\0\0hi")
    received = b""
    while b"\x8a\x02hi" not in received:
        if not (more := reader.read1()):
            return f"{status}, closed"
        received += more
    return f"{status}, pong"


def send_plain_http(server: Server) -> str:
    with server.dial() as connection, contextlib.suppress(ConnectionError):
        connection.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        if (received := connection.recv(1000)).startswith(b"HTTP"):
            return " ".join(received.decode().split())
    return "closed"


def offer_protocols(protocols: list[str], server: Server) -> str:
    try:
        return str(make_context(*protocols).wrap_socket(server.dial()).selected_alpn_protocol())
    except ssl.SSLError:
        return "rejected"


def read_header_case(server: Server) -> str:
    return next(name for name in Http1(server).send("GET", "/version").read_head().headers if name.lower() == "date")


def find_socket(server: Server, client: socket.socket) -> str:
    return run(f"ss -Hnto state established sport = {server.port} and dport = {client.getsockname()[1]}")


def read_settings(server: Server) -> str:
    client = Http2(server)
    client.call()
    streams, window_bytes, frame_bytes = (client.settings[number] for number in (3, 4, 5))
    return f"frame {frame_bytes}, stream window {window_bytes}, connection window {client.window_bytes // streams} each"


def cancel_requests(server: Server) -> str:
    client = Http2(server)
    frames = (client.format_read() + format_frame(RST_STREAM, 0, client.stream, b"\0\0\0\x08") for _ in range(90))
    client.socket.sendall(b"".join(frames))
    return client.call()


def send_bodies_late(server: Server) -> str:
    """Each body arrives after its rejection, as it does from far away."""
    client, statuses = Http2(server), set()
    for _ in range(1200):
        client.socket.sendall(client.format("POST", CONFIG_MAPS, authorization="Bearer user"))
        statuses.add(client.read())
        client.socket.sendall(format_frame(DATA, END_STREAM, client.stream, b"x" * 1000))
    return f"{', '.join(sorted(statuses))}, then {client.call()}"


def fail_authentication(server: Server) -> str:
    client = Http2(server)
    return f"{client.call(authorization='Bearer expired')}, then {client.call()}"


def withhold_http2_body(server: Server) -> str:
    client = Http2(server)
    client.socket.sendall(client.format("POST", f"{CONFIG_MAPS}?timeout=1s"))
    return f"{client.read()}, then {client.call()}"


def read_list_late(server: Server) -> str:
    client = Http1(server).send("GET", f"{LARGE_LIST}?timeout=20s")
    time.sleep(30)
    return client.read()


def read_http2_list_late(server: Server) -> str:
    client = Http2(server)
    client.socket.sendall(client.format("GET", f"{LARGE_LIST}?timeout=20s"))
    time.sleep(30)
    client.open_window(client.stream)
    return f"{client.read()}, then {client.call()}"


def idle(server: Server, begins_request: bool = False) -> str:
    client = Http1(server)
    client.send("GET", "/version").read()
    if begins_request:
        time.sleep(20)
        client.socket.sendall(b"GET /version")
    return measure_until_closed(client.socket, OBSERVED_S)


def leave_headers_unfinished(server: Server) -> str:
    connection = server.connect()
    connection.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n")
    return measure_until_closed(connection, OBSERVED_S)


def idle_http2(server: Server) -> str:
    client = Http2(server)
    client.call()
    return measure_until_closed(client.socket, OBSERVED_S)


def watch_quietly(server: Server) -> str:
    client = Http1(server)
    client.begin_watch()
    return measure_until_closed(client.socket, OBSERVED_S)


def pause_http2_client(server: Server) -> str:
    """A client in a debugger answers no ping."""
    client = Http2(server)
    client.socket.sendall(client.format("GET", "/api/v1/pods?watch=1"))
    return measure_until_closed(client.socket, 300)


def vanish(server: Server) -> str:
    client = Http1(server)
    client.begin_watch()
    began = time.monotonic()
    time.sleep(2)
    run(f"iptables -w -A INPUT -p tcp --sport {server.port} --dport {client.socket.getsockname()[1]} -j DROP")
    for _ in attempts(OBSERVED_S + 28, pause_s=2):
        if not find_socket(server, client.socket):
            return f"noticed after {time.monotonic() - began:.0f} s"
    return "not noticed"


API, TLS, ALL = ["api"], ["api", "store-tls"], ["api", "store", "store-tls"]
UNKNOWN = "/apis/none/v1/things"

QUICK: list[tuple[str, list[str], Scenario]] = [
    ("reuse", ALL, partial(get, "/version", [])),
    ("Connection: close", ALL, partial(get, "/version", ["Connection: close"])),
    ("HTTP/1.0", ALL, partial(send_bytes, b"GET /version HTTP/1.0\r\nHost: localhost\r\n\r\n")),
    ("pipelining", ALL, pipeline),
    ("half-close", ["store"], half_close),
    ("case of header names", API, read_header_case),
    ("no Host", API, partial(send_bytes, b"GET /version HTTP/1.1\r\n\r\n")),
    ("malformed header", ALL, partial(get, "/version", ["no colon"])),
    ("header of 1 MB", ALL, partial(get, "/version", ["Large: " + "x" * 1_000_000])),
    ("header of 1.1 MB", ALL, partial(get, "/version", ["Large: " + "x" * 1_100_000])),
    ("3000 headers", ALL, partial(get, "/version", [f"Group: {number}" for number in range(3000)])),
    ("URL of 60 kB", ALL, partial(get, "/version?" + "x" * 60_000, [])),
    ("URL of 70 kB", API, partial(get, "/version?" + "x" * 70_000, [])),
    ("write", ALL, post),
    ("chunked write", ALL, partial(post, chunked=True)),
    # Closer to the limit, one large read may leave a rest that is small enough to discard.
    ("write of 6 MB", API, partial(post, size_bytes=6_000_000)),
    ("write with an expired token", API, partial(post, token="expired")),
    ("forbidden write", API, partial(post, token="user")),
    ("write to an unknown path", ALL, partial(post, path=UNKNOWN)),
    ("chunked write to an unknown path", ALL, partial(post, path=UNKNOWN, chunked=True)),
    ("write of 250 kB to an unknown path", ALL, partial(post, path=UNKNOWN, size_bytes=250_000)),
    ("write of 1 MB to an unknown path", ALL, partial(post, path=UNKNOWN, size_bytes=1_000_000)),
    ("chunked 1 MB to an unknown path", ALL, partial(post, path=UNKNOWN, size_bytes=1_000_000, chunked=True)),
    ("100-continue", ALL, expect_continue),
    ("100-continue to an unknown path", ALL, partial(withhold_body, UNKNOWN, ["Expect: 100-continue"])),
    ("unknown expectation", API, partial(get, "/version", ["Expect: other"])),
    ("upgrade to a websocket", ALL, upgrade_to_websocket),
    ("upgrade to h2c", ALL, partial(get, "/version", ["Connection: Upgrade", "Upgrade: h2c", "HTTP2-Settings: "])),
    ("plain HTTP to the TLS port", TLS, send_plain_http),
    ("ALPN http/1.1 and h2", TLS, partial(offer_protocols, ["http/1.1", "h2"])),
    ("ALPN of another protocol", TLS, partial(offer_protocols, ["spdy/3.1"])),
    ("HTTP/2 settings", API, read_settings),
    ("HTTP/2 concurrent streams", API, lambda server: str(Http2(server).settings[3])),
    ("HTTP/2 header of 1 MB", ALL, lambda server: Http2(server).call(large="x" * 1_000_000)),
    ("HTTP/2 cancelled requests", ALL, cancel_requests),
    ("HTTP/2 forbidden writes", API, send_bodies_late),
    ("HTTP/2 expired token", API, fail_authentication),
    ("HTTP/2 body that never comes", API, withhold_http2_body),
]

SLOW: list[tuple[str, list[str], Scenario]] = [
    ("silence before the handshake", TLS, lambda server: measure_until_closed(server.dial(), OBSERVED_S)),
    ("silence", ALL, lambda server: measure_until_closed(server.connect(), OBSERVED_S)),
    ("silence after ALPN h2", TLS, lambda server: measure_until_closed(server.connect("h2"), OBSERVED_S)),
    ("unfinished headers", ALL, leave_headers_unfinished),
    ("unfinished second request", ALL, partial(idle, begins_request=True)),
    ("idle", ALL, idle),
    ("HTTP/2 idle", ALL, idle_http2),
    ("quiet watch", ALL, watch_quietly),
    ("HTTP/2 paused client", API, pause_http2_client),
    ("vanished client", ALL, vanish),
    ("unread list", API, read_list_late),
    ("HTTP/2 unread list", API, read_http2_list_late),
]
