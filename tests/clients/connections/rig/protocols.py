"""HTTP clients that do nothing on their own, so that a scenario decides about every byte."""

import dataclasses
import http.client
import json
import socket
import struct
import time
import uuid

import hpack

from .servers import CONFIG_MAPS, Server

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
END_STREAM, ACK, END_HEADERS = 1, 1, 4
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_BYTES_MAX = 16384


def build_write(server: Server, size_bytes: int = 100) -> tuple[str, bytes]:
    """Returns the path and the body of a POST that succeeds."""
    if server.kind != "api":
        return "/v3/kv/put", json.dumps({"key": "YQ==", "value": "x" * size_bytes}).encode()
    return CONFIG_MAPS, json.dumps({"metadata": {"name": uuid.uuid4().hex}, "data": {"a": "x" * size_bytes}}).encode()


def measure_until_closed(connection: socket.socket, time_max_s: int) -> str:
    began = time.monotonic()
    try:
        while True:
            connection.settimeout(max(0.01, began + time_max_s - time.monotonic()))
            if not connection.recv(65536):
                break
    except TimeoutError:
        return f"open after {time_max_s} s"
    except OSError:
        pass
    return f"closed after {time.monotonic() - began:.0f} s"


class Http1:
    def __init__(self, server: Server) -> None:
        self.server = server
        self.socket = server.connect()

    def format(self, method: str, path: str, *headers: str, token: str = "admin") -> bytes:
        lines = [f"{method} {path} HTTP/1.1", "Host: localhost", "Content-Type: application/json", *headers]
        if self.server.kind == "api":
            lines.append(f"Authorization: Bearer {token}")
        return "\r\n".join([*lines, "", ""]).encode()

    def send(self, method: str, path: str, *headers: str, token: str = "admin") -> "Http1":
        self.socket.sendall(self.format(method, path, *headers, token=token))
        return self

    def read_head(self) -> http.client.HTTPResponse:
        response = http.client.HTTPResponse(self.socket)
        response.begin()
        return response

    def read(self) -> str:
        """Returns the status, and whether the response announces the end of the connection."""
        try:
            response = self.read_head()
            response.read()
        except TimeoutError:
            raise
        except (OSError, http.client.HTTPException):
            return "broken"
        return f"{response.status}{' close' if response.will_close else ''}"

    def read_and_reuse(self) -> str:
        first = self.read()
        if not first.isdigit():
            return first
        return f"{first}, then {self.send('GET', '/version').read()}"

    def begin_watch(self) -> http.client.HTTPResponse:
        """Watches something that never changes."""
        if self.server.kind == "api":
            return self.send("GET", "/api/v1/pods?watch=1").read_head()
        body = b'{"create_request": {"key": "cXVpZXQ="}}'
        self.send("POST", "/v3/watch", f"Content-Length: {len(body)}").socket.sendall(body)
        return self.read_head()


@dataclasses.dataclass
class Frame:
    kind: int
    flags: int
    stream: int
    payload: bytes


def format_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


class Http2:
    """Stream windows stay at 64 KiB unless a scenario opens them."""

    def __init__(self, server: Server) -> None:
        self.server, self.socket = server, server.connect("h2")
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.encoder, self.decoder = hpack.Encoder(), hpack.Decoder()
        self.stream, self.window_bytes = -1, 65535
        self.settings: dict[int, int] = {}
        self.statuses: dict[int, str] = {}
        self.goaway: int | None = None

        self.socket.sendall(PREFACE + format_frame(SETTINGS, 0, 0))
        self.open_window(0)
        while (frame := self.read_frame()) and (frame.kind, frame.flags) != (SETTINGS, ACK):
            pass

    def open_window(self, stream: int) -> None:
        self.socket.sendall(format_frame(WINDOW_UPDATE, 0, stream, (1 << 30).to_bytes(4)))

    def format(self, method: str, path: str, **headers: str) -> bytes:
        """Begins the next stream. The body of a POST is left to the caller."""
        self.stream += 2
        fields = {":method": method, ":scheme": "https", ":path": path, ":authority": "localhost"}
        if self.server.kind == "api":
            fields |= {"authorization": "Bearer admin", "content-type": "application/json"}
        else:
            fields |= {"content-type": "application/grpc", "te": "trailers"}
        block = self.encoder.encode((fields | headers).items(), huffman=False)

        frames = []
        for at in range(0, len(block), FRAME_BYTES_MAX):
            flags = END_HEADERS * (at + FRAME_BYTES_MAX >= len(block)) | END_STREAM * (at == 0 and method == "GET")
            frames.append(
                format_frame(CONTINUATION if at else HEADERS, flags, self.stream, block[at:][:FRAME_BYTES_MAX])
            )
        return b"".join(frames)

    def format_read(self, **headers: str) -> bytes:
        if self.server.kind == "api":
            return self.format("GET", "/version", **headers)
        head = self.format("POST", "/etcdserverpb.KV/Range", **headers)
        return head + format_frame(DATA, END_STREAM, self.stream, b"\0\0\0\0\3\n\1z")

    def call(self, **headers: str) -> str:
        self.socket.sendall(self.format_read(**headers))
        return self.read()

    def read(self) -> str:
        """Reads until the newest stream ends."""
        while frame := self.read_frame():
            if frame.stream == self.stream and frame.kind == RST_STREAM:
                return f"{self.statuses.get(self.stream)}, reset with code {int.from_bytes(frame.payload)}"
            if frame.stream == self.stream and frame.kind in (DATA, HEADERS) and frame.flags & END_STREAM:
                return self.statuses[self.stream]
        return self.read_to_end()

    def read_to_end(self) -> str:
        while self.read_frame():
            pass
        return "closed" if self.goaway is None else f"GOAWAY with code {self.goaway}"

    def read_frame(self) -> Frame | None:
        try:
            head = self.reader.read(9)
            if len(head) < 9:
                return None
            frame = Frame(head[3], head[4], int.from_bytes(head[5:]), self.reader.read(int.from_bytes(head[:3])))
            if frame.kind in (SETTINGS, PING) and not frame.flags & ACK:
                self.socket.sendall(format_frame(frame.kind, ACK, 0, frame.payload if frame.kind == PING else b""))
        except TimeoutError:
            raise
        except OSError:
            return None

        if frame.kind == SETTINGS:
            self.settings.update(struct.iter_unpack(">HI", frame.payload))
        elif frame.kind == HEADERS and (status := dict(self.decoder.decode(frame.payload, raw=True)).get(b":status")):
            self.statuses[frame.stream] = status.decode()
        elif frame.kind == GOAWAY:
            self.goaway = int.from_bytes(frame.payload[4:8])
        elif frame.kind == WINDOW_UPDATE and frame.stream == 0:
            self.window_bytes += int.from_bytes(frame.payload)
        return frame
