"""A proxy for HTTP, HTTPS and SOCKS5 on one port. It records each request, and connects only to 127.0.0.1."""

import base64
import contextlib
import http.client
import select
import socket
import ssl
import threading

from .servers import Rig

TLS_HANDSHAKE, SOCKS5 = b"\x16", b"\5"


class Proxy:
    def __init__(self, rig: Rig) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(rig.certificate, rig.key)
        self.requests: set[str] = set()
        threading.Thread(target=self.accept, daemon=True).start()

    def take_requests(self) -> set[str]:
        requests, self.requests = self.requests, set()
        return requests

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError, ValueError):
            first = client.recv(1, socket.MSG_PEEK)
            if first == TLS_HANDSHAKE:
                client = self.context.wrap_socket(client, server_side=True)
            with client, (self.open_socks if first == SOCKS5 else self.open_http)(client) as server:
                while data := (source := select.select([client, server], [], [])[0][0]).recv(65536):
                    (server if source is client else client).sendall(data)

    def open_http(self, client: socket.socket) -> socket.socket:
        with client.makefile("rb") as reader:
            method, target, _ = reader.readline().decode().split()
            authorization = http.client.parse_headers(reader).get("Proxy-Authorization", "")
        credentials = base64.b64decode(authorization.removeprefix("Basic ")).decode()
        self.requests.add(f"{method} {'/'.join(target.split('/')[:3])} {credentials}".strip())
        if method != "CONNECT" or credentials.startswith("unknown"):
            client.sendall(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")
            raise ConnectionAbortedError
        server = socket.create_connection(("127.0.0.1", int(target.split(":")[-1])))
        client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        return server

    def open_socks(self, client: socket.socket) -> socket.socket:
        """Expects a password and a host name (RFC 1928 and 1929)."""

        def read_field(skipped_bytes: int) -> str:
            return client.recv(client.recv(skipped_bytes + 1)[-1]).decode()

        read_field(1)
        client.sendall(b"\5\2")
        credentials = f"{read_field(1)}:{read_field(0)}"
        client.sendall(b"\1\0")
        host, port = read_field(4), int.from_bytes(client.recv(2))
        self.requests.add(f"SOCKS5 {host}:{port} {credentials}")
        client.sendall(b"\5\0\0\1" + bytes(6))
        return socket.create_connection(("127.0.0.1", port))
