"""Starts and configures control planes and store members."""

import json
import socket
from collections.abc import Mapping
from pathlib import Path

from .processes import Process, Word

READY = "Ctrl-C stops"


def start_control_plane(binnacle: Word, directory: Path, *flags: str) -> Process:
    """Runs `binnacle up` until it is ready. Its log is beside the data directory."""
    process = Process([binnacle, "up", f"--dir={directory}", *flags], directory.with_suffix(".log"))
    process.wait_for(READY)
    return process


def format_store_flags(client_url: str, peer_url: str, name: str = "default", cluster: str = "") -> list[str]:
    """Returns flags for etcd or `binnacle store`. Without `cluster`, the member is the only one."""
    flags = [f"--name={name}", f"--initial-cluster={cluster or f'{name}={peer_url}'}"]
    flags += [f"--listen-client-urls={client_url}", f"--advertise-client-urls={client_url}"]
    return [*flags, f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"]


def write_kubeconfig(path: Path, cluster: Mapping[str, object], token: str = "admin") -> None:
    entries = {"cluster": cluster, "user": {"token": token}, "context": {"cluster": "test", "user": "test"}}
    lists = {f"{kind}s": [{"name": "test", kind: entry}] for kind, entry in entries.items()}
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test", **lists}))


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])
