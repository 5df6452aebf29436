"""The switch that connects a sandbox and its hosts. It has no route out."""

import ctypes
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .processes import call

ADDRESS = "10.123.0.1"
BRIDGE = "uplink"
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)


def create_switch(work: Path, address: str = ADDRESS) -> None:
    """Gives the sandbox this address on the switch, and hides the real name servers."""
    # A bridge without a fixed MAC address changes it when a host is unplugged.
    call("ip", "link", "add", BRIDGE, "up", "address", "02:00:00:00:00:01", "type", "bridge")
    call("ip", "address", "add", f"{address}/24", "dev", BRIDGE)
    (work / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    call("mount", "--bind", work / "resolv.conf", "/etc/resolv.conf")


def create_socket(pid: int) -> socket.socket:
    """Returns a socket in the network namespace of that process."""

    def create() -> socket.socket:
        with open(f"/proc/{pid}/ns/net") as namespace:
            if LIBC.setns(namespace.fileno(), CLONE_NEWNET) != 0:
                raise RuntimeError(f"cannot enter {namespace.name}: errno {ctypes.get_errno()}")
        return socket.socket()

    # setns moves only the calling thread.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(create).result()
