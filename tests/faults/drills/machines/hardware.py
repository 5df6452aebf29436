"""The switch, and each machine's network port and disk.

All of it lives in the drill's own network, mount and PID namespaces, has no route out, and ends with the drill.
"""

import ctypes
import fcntl
import os
import socket
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .outcome import attempts

CLONE_NEWNET = 0x40000000
FS_IOC_SHUTDOWN = 0x8004587D
FS_SHUTDOWN_FLAGS_NOLOGFLUSH = 2
# Sparse, and large enough for `doctor`.
DISK_SIZE = "32G"
LIBC = ctypes.CDLL(None, use_errno=True)


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL)


def prepare(root: Path) -> None:
    """Makes the switch. The disks are in memory, so that a busy host does not slow their syncs."""
    assert os.getpid() == 1, "a drill needs namespaces of its own"
    run("mount", "-t", "tmpfs", "tmpfs", root)
    run("ip", "link", "add", "switch", "up", "type", "bridge")

    (root / "hosts").write_text("127.0.0.1 localhost\n")
    run("mount", "--bind", root / "hosts", "/etc/hosts")


def enter(namespace: Path) -> None:
    """Moves the calling thread."""
    with namespace.open() as file:
        if LIBC.setns(file.fileno(), CLONE_NEWNET) != 0:
            raise RuntimeError(f"cannot enter {namespace}: {os.strerror(ctypes.get_errno())}")


class Port:
    """A network namespace with a cable to the switch."""

    def __init__(self, root: Path, name: str, address: str) -> None:
        self.namespace = root / f"{name}.net"
        self.cable = f"to-{name}"
        self.prefix = ["nsenter", f"--net={self.namespace}"]

        self.namespace.touch()
        run("unshare", f"--net={self.namespace}", "ip", "link", "set", "lo", "up")
        run("ip", "link", "add", self.cable, "up", "type", "veth", "peer", "name", "eth0", "netns", self.namespace)
        run(*self.prefix, "ip", "link", "set", "eth0", "up")
        self.set_address(address)
        self.set_plugged(True)

    def set_address(self, address: str) -> None:
        self.address = address
        run(*self.prefix, "ip", "-4", "address", "flush", "dev", "eth0")
        run(*self.prefix, "ip", "address", "add", f"{address}/24", "dev", "eth0")

    def set_plugged(self, is_plugged: bool) -> None:
        self.is_plugged = is_plugged
        run("ip", "link", "set", self.cable, *(["master", "switch"] if is_plugged else ["nomaster"]))

    def new_socket(self) -> socket.socket:
        """A socket of this machine, which reaches its member also while the cable is out."""
        with ThreadPoolExecutor(1, initializer=enter, initargs=(self.namespace,)) as thread:
            return thread.submit(socket.socket).result()


class Disk:
    """An ext4 file system on a loop device. Without loop devices it is a folder, which loses nothing."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.image = path.with_suffix(".img") if has_loop_devices() else None

        path.mkdir()
        if self.image:
            options = ["-N", "4096", "-J", "size=8", "-O", "^resize_inode", "-E", "lazy_journal_init"]
            run("truncate", "-s", DISK_SIZE, self.image)
            run("mkfs.ext4", "-qF", *options, self.image)
            run("mount", "-o", "loop", self.image, path)

    def sync(self) -> None:
        run("sync", "--file-system", self.path)

    def cut_power(self) -> None:
        """Nothing that was not synced reaches the image any more."""
        if self.image:
            descriptor = os.open(self.path, os.O_RDONLY)
            fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, struct.pack("I", FS_SHUTDOWN_FLAGS_NOLOGFLUSH))
            os.close(descriptor)

    def restore_power(self) -> None:
        if not self.image:
            return

        # A client may have a certificate open for a moment.
        for _ in attempts():
            if subprocess.run(["umount", self.path], capture_output=True, check=False).returncode == 0:
                break
        run("mount", "-o", "loop", self.image, self.path)


def has_loop_devices() -> bool:
    return os.access("/dev/loop-control", os.W_OK)
