"""The images that the tests ask for, made of programs of this machine, and a registry that serves them.

Source of the formats: OCI image-spec and distribution-spec 1.1. Source of the contents: test/images of Kubernetes.
"""

import hashlib
import http.server
import io
import json
import pathlib
import platform
import re
import shutil
import subprocess
import tarfile
import threading
from dataclasses import dataclass, field

from .machine import ADDRESS, call

PORT = 5000
MEDIA = "application/vnd.oci.image"
MANIFEST = f"{MEDIA}.manifest.v1+json"
# The programs in agnhost's image that tests call, and their names on Debian.
TOOLS = {
    "curl": "curl",
    "dig": "dig",
    "getent": "getent",
    "ip": "ip",
    "nc": "nc.openbsd",
    "printenv": "printenv",
    "ss": "ss",
}
MODES = {"tmp": 0o1777, "var/tmp": 0o1777, "bin/nnp": 0o6755}
USERS = "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"
GROUPS = "root:x:0:\nnogroup:x:65534:\n"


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
        for library in re.findall(r"(/\S+) \(0x", needs):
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


class Registry:
    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        self.manifests: dict[str, str] = {}
        folder.mkdir()

    def blob(self, media_type: str, content: bytes) -> dict[str, object]:
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        (self.folder / digest).write_bytes(content)
        return {"mediaType": media_type, "digest": digest, "size": len(content)}

    def layer(self, layer: Layer) -> dict[str, object]:
        return self.blob(f"{MEDIA}.layer.v1.tar", layer.archive())

    def image(self, reference: str, layers: list[dict[str, object]], **settings: object) -> None:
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
        name, tag = reference.split("/", 1)[1].split(":")
        self.manifests[f"/v2/{name}/manifests/{tag}"] = str(
            self.blob(MANIFEST, json.dumps(manifest).encode())["digest"]
        )

    def serve(self) -> None:
        registry = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                path = self.path.split("?")[0]
                digest = registry.manifests.get(path, path.rsplit("/", 1)[-1])
                if not (registry.folder / digest).is_file():
                    self.send_error(404)
                    return
                content = (registry.folder / digest).read_bytes()
                self.send_response(200)
                self.send_header("Content-Type", MANIFEST if "/manifests/" in path else "application/octet-stream")
                self.send_header("Content-Length", str(len(content)))
                self.send_header("Docker-Content-Digest", digest)
                self.end_headers()
                if self.command == "GET":
                    self.wfile.write(content)

            do_HEAD = do_GET

            def log_message(self, *_: object) -> None:
                """containerd logs the pulls that fail."""

        server = http.server.ThreadingHTTPServer((ADDRESS, PORT), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()


def build(folder: pathlib.Path, programs: pathlib.Path, sources: pathlib.Path) -> Registry:
    registry = Registry(folder)
    images = sources / "test/images"

    def copied(*paths: pathlib.Path) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in paths}

    applets = {f"bin/{name}": "busybox" for name in call("busybox", "--list").split() if name != "busybox"}
    applets["bin/sh"] = "bash"
    accounts = {"etc/passwd": USERS.encode(), "etc/group": GROUPS.encode()}
    base = Layer(accounts, applets, ["tmp", "home", "usr/sbin", "var", "var/tmp"]).program("bin/busybox", "busybox")
    # The shell of Debian's busybox drops variables with names such as `a-b`, and prefers its own nc to the image's.
    busybox = [registry.layer(base.program("bin/bash", "bash"))]

    tools = Layer(copied(*images.glob("agnhost/porter/localhost.*")), {"agnhost-2": "agnhost"}, ["uploads"])
    tools.files["etc/passwd"] = f"{USERS}user-defined-in-image:x:1000:1000::/:/bin/sh\n".encode()
    groups = "user-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\n"
    tools.files["etc/group"] = (GROUPS + groups).encode()
    for name, source in TOOLS.items():
        tools.program(f"bin/{name}", source)
    agnhost = [*busybox, registry.layer(tools.program("agnhost", programs / "agnhost"))]

    def with_program(path: str) -> list[dict[str, object]]:
        return [*busybox, registry.layer(Layer().program(path, programs / pathlib.PurePath(path).name))]

    def web_server(*files: pathlib.Path) -> list[dict[str, object]]:
        return [*agnhost, registry.layer(Layer(copied(*files)))]

    set_user_id = Layer().program("bin/nnp", programs / "agnhost")
    recipes: dict[str, tuple[list[dict[str, object]], dict[str, object]]] = {
        "agnhost": (agnhost, {"Entrypoint": ["/agnhost"], "Cmd": ["pause"]}),
        "busybox": (busybox, {"Cmd": ["sh"]}),
        "etcd": (with_program("usr/local/bin/etcd"), {"Cmd": ["etcd"]}),
        "glibc-dns-testing": (agnhost, {"Cmd": ["bash"]}),
        "nginx": (agnhost, {"Cmd": ["/agnhost", "test-webserver"]}),
        "nonewprivs": ([*busybox, registry.layer(set_user_id)], {"Cmd": ["nnp", "nonewprivs"]}),
        "nonroot": (busybox, {"Cmd": ["sh"], "User": "1234"}),
        "pause": (
            [registry.layer(Layer().program("pause", programs / "pause"))],
            {"Entrypoint": ["/pause"], "User": "65535:65535"},
        ),
        "sample-apiserver": (with_program("sample-apiserver"), {"Entrypoint": ["/sample-apiserver"]}),
    }
    for name in ("kitten", "nautilus"):
        recipes[name] = (
            web_server(*images.glob(f"{name}/html/*")),
            {"Entrypoint": ["/agnhost"], "Cmd": ["test-webserver"]},
        )
    for reference in references(programs):
        if recipe := recipes.get(short_name(reference)):
            registry.image(reference, recipe[0], **recipe[1])
    return registry


def references(programs: pathlib.Path) -> list[str]:
    """The images that the tests name, such as registry.k8s.io/pause:3.10."""
    return [line for line in call(programs / "e2e", "--list-images").split() if line.startswith("registry.k8s.io/")]


def short_name(reference: str) -> str:
    return reference.rsplit("/", 1)[1].split(":")[0]
