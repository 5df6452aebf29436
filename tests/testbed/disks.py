"""Disks in memory, which a busy machine does not slow down, and which can lose power."""

import fcntl
import os
import struct
import subprocess
from pathlib import Path

from .processes import call
from .waiting import wait_until

FS_IOC_SHUTDOWN = 0x8004587D
FS_SHUTDOWN_FLAGS_NOLOGFLUSH = 2
# Sparse, and large enough for `doctor`.
DISK_SIZE = "32G"


def keep_in_memory(work: Path) -> None:
    """Mounts a tmpfs. Disks that are mounted or unmounted below it also appear or disappear on the hosts."""
    call("mount", "--make-shared", "-t", "tmpfs", "tmpfs", work)


class Disk:
    """An ext4 file system on a loop device. Without loop devices it is a folder, which loses nothing."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.image = path.with_suffix(".img") if has_loop_devices() else None

        if self.image:
            options = ["-N", "4096", "-J", "size=8", "-O", "^resize_inode", "-E", "lazy_journal_init"]
            call("truncate", "-s", DISK_SIZE, self.image)
            call("mkfs.ext4", "-qF", *options, self.image)
            call("mount", "-o", "loop", self.image, path)

    def sync(self) -> None:
        call("sync", "--file-system", self.path)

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
        unmount = ["umount", str(self.path)]
        wait_until("the disk is unmounted", lambda: subprocess.call(unmount, stderr=subprocess.DEVNULL) == 0)
        call("mount", "-o", "loop", self.image, self.path)


def has_loop_devices() -> bool:
    return os.access("/dev/loop-control", os.W_OK)
