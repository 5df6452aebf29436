"""The targets of a backup, and what can go wrong with them."""

import hashlib
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

from seeds import must, run, until


class Share:
    """A folder on a small file system. A link stands for its mount point."""

    url = "mount/backup"

    def __init__(self) -> None:
        Path("share").mkdir()
        Path("bare").mkdir()
        must("mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", "share")
        self.come_back()

    def link(self, folder: str) -> None:
        os.symlink(folder, "next")
        os.replace("next", "mount")

    def go_away(self) -> None:
        self.link("bare")

    def come_back(self) -> None:
        self.link("share")

    def fill(self) -> None:
        run("dd", "if=/dev/zero", "of=share/filler", "bs=4k")

    def make_room(self) -> None:
        Path("share/filler").unlink()

    def take_snapshot(self) -> None:
        shutil.rmtree("snapshot", ignore_errors=True)
        # The member may delete a file meanwhile.
        run("cp", "-r", "share", "snapshot")

    def roll_back(self) -> None:
        self.go_away()
        shutil.rmtree("share/backup", ignore_errors=True)
        shutil.copytree("snapshot", "share", dirs_exist_ok=True)
        self.come_back()

    def files(self) -> list[str]:
        found = Path("share/backup").glob("*/*/*")
        return sorted(str(path.relative_to("share/backup")) for path in found if "#" not in path.name)

    def read(self, name: str) -> bytes:
        return Path("share/backup", name).read_bytes()

    def write(self, name: str, content: bytes) -> None:
        Path("share/backup", name).write_bytes(content)

    def delete(self, name: str) -> None:
        Path("share/backup", name).unlink(missing_ok=True)


class Bucket:
    """A bucket of SeaweedFS. It is away while its server is stopped."""

    url = "s3://backups/prod"
    address = "http://127.0.0.1:8333/backups"

    def __init__(self, weed: str) -> None:
        os.environ.update(AWS_ACCESS_KEY_ID="tester", AWS_SECRET_ACCESS_KEY="only-for-this-test")
        os.environ.update(AWS_ENDPOINT_URL=self.address.removesuffix("/backups"))
        Path("s3").mkdir()

        flags = "-dir=s3 -ip=127.0.0.1 -s3 -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.minFreeSpace=0"
        self.server = subprocess.Popen([weed, "server", *flags.split()], stderr=subprocess.DEVNULL)
        until("a bucket", lambda: run(*self.curl("", "-X", "PUT"))[0], limit_s=180)

    def curl(self, path: str, *flags: str) -> list[str]:
        signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "tester:only-for-this-test"]
        return ["curl", "--silent", "--fail", *signed, *flags, self.address + path]

    def go_away(self) -> None:
        self.server.send_signal(signal.SIGSTOP)

    def come_back(self) -> None:
        self.server.send_signal(signal.SIGCONT)

    def files(self) -> list[str]:
        return re.findall(r"<Key>prod/(\w+/\w+/[^<]+)</Key>", must(*self.curl("?list-type=2")))

    def read(self, name: str) -> bytes:
        if not run(*self.curl(f"/prod/{name}", "-o", "object"))[0]:
            raise FileNotFoundError(name)
        return Path("object").read_bytes()

    def write(self, name: str, content: bytes) -> None:
        Path("object").write_bytes(content)
        # curl 7.88 signs the hash of the body, but does not send it.
        digest = f"x-amz-content-sha256: {hashlib.sha256(content).hexdigest()}"
        must(*self.curl(f"/prod/{name}", "-X", "PUT", "-H", digest, "--data-binary", "@object"))

    def delete(self, name: str) -> None:
        must(*self.curl(f"/prod/{name}", "-X", "DELETE"))
