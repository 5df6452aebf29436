"""Container images, made of programs of this machine. Source of the formats: OCI image-spec 1.1."""

import hashlib
import io
import json
import pathlib
import platform
import re
import shutil
import subprocess
import tarfile
from dataclasses import dataclass, field

MEDIA = "application/vnd.oci.image"
MANIFEST = f"{MEDIA}.manifest.v1+json"
MODES = {"tmp": 0o1777, "var/tmp": 0o1777, "bin/nnp": 0o6755}
# As docs/guides/air-gap.md names them.
BUSYBOX = "docker.io/library/busybox:1.37"
COREDNS = "registry.k8s.io/coredns/coredns:v1.14.2"
PAUSE = "registry.k8s.io/pause:3.10.2"
APPLETS = ("sh", "cat", "echo", "hostname", "httpd", "id", "ls", "nslookup", "sleep", "tar", "timeout", "wget")

Descriptor = dict[str, object]


@dataclass
class Layer:
    files: dict[str, bytes] = field(default_factory=dict)
    links: dict[str, str] = field(default_factory=dict)
    folders: list[str] = field(default_factory=list)

    def program(self, path: str, source: pathlib.Path | str) -> "Layer":
        """Adds the program and the shared libraries that it needs."""
        found = shutil.which(source) or source
        self.files[path] = pathlib.Path(found).read_bytes()
        needs = subprocess.run(["ldd", found], capture_output=True, text=True, check=False).stdout
        # ldd names no loader for a program that needs nothing else.
        loaders = re.findall(r"/lib[\w/-]*/ld-linux[\w.-]+", self.files[path][:8192].decode("latin-1"))
        for library in [*re.findall(r"(/\S+) \(0x", needs), *loaders]:
            self.files[library.lstrip("/")] = pathlib.Path(library).read_bytes()
        return self

    def archive(self) -> bytes:
        archive = io.BytesIO()
        parents = {str(parent) for path in [*self.files, *self.links] for parent in pathlib.PurePath(path).parents[:-1]}
        with tarfile.open(fileobj=archive, mode="w") as tar:
            for path in sorted({*parents, *self.folders, *self.files, *self.links}):
                entry = tarfile.TarInfo(path)
                entry.mode = MODES.get(path, 0o755)
                content = self.files.get(path, b"")
                entry.size = len(content)
                if path in self.links:
                    entry.type, entry.linkname = tarfile.SYMTYPE, self.links[path]
                elif path not in self.files:
                    entry.type = tarfile.DIRTYPE
                tar.addfile(entry, io.BytesIO(content))
        return archive.getvalue()


class Images:
    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}
        self.manifests: dict[str, Descriptor] = {}

    def blob(self, media_type: str, content: bytes) -> Descriptor:
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        self.blobs[digest] = content
        return {"mediaType": media_type, "digest": digest, "size": len(content)}

    def layer(self, layer: Layer) -> Descriptor:
        return self.blob(f"{MEDIA}.layer.v1.tar", layer.archive())

    def image(self, reference: str, layers: list[Descriptor], **settings: object) -> None:
        # The label gives each name an image of its own: a kubelet reports an image by the first of its names.
        settings |= {"Env": ["PATH=/usr/local/bin:/usr/bin:/bin"], "Labels": {"name": reference}}
        config = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
            "os": "linux",
            "config": settings,
            "rootfs": {"type": "layers", "diff_ids": [layer["digest"] for layer in layers]},
        }
        described = self.blob(f"{MEDIA}.config.v1+json", json.dumps(config).encode())
        manifest = {"schemaVersion": 2, "mediaType": MANIFEST, "config": described, "layers": layers}
        self.manifests[reference] = self.blob(MANIFEST, json.dumps(manifest).encode())

    def archive(self) -> bytes:
        """As `ctr images export` writes it."""
        named = [
            described | {"annotations": {"io.containerd.image.name": reference}}
            for reference, described in self.manifests.items()
        ]
        files = {f"blobs/{digest.replace(':', '/')}": content for digest, content in self.blobs.items()}
        files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": named}).encode()
        files["oci-layout"] = json.dumps({"imageLayoutVersion": "1.0.0"}).encode()
        return Layer(files).archive()


def with_coredns(name: str = COREDNS) -> Images:
    """The `coredns` in PATH, whatever its version."""
    images = Images()
    images.image(name, [images.layer(Layer().program("coredns", "coredns"))], Entrypoint=["/coredns"])
    return images


def build_busybox() -> Layer:
    return Layer({}, {f"bin/{name}": "busybox" for name in APPLETS}, ["tmp"]).program("bin/busybox", "busybox")


def basic(pause: str = PAUSE, coredns: str = COREDNS) -> Images:
    """What a node needs, and busybox, which also stands in for the sandbox."""
    images = with_coredns(coredns)
    busybox = [images.layer(build_busybox())]
    images.image(BUSYBOX, busybox, Cmd=["sh"])
    images.image(pause, busybox, Entrypoint=["sleep", "inf"])
    return images
