"""The images that the tests ask for, made of programs of this machine, and a registry that serves them.

Source of the formats: OCI distribution-spec 1.1. Source of the contents: test/images of Kubernetes.
"""

import http.server
import pathlib
import threading

from testbed.images import MANIFEST, Images, Layer
from testbed.network import ADDRESS
from testbed.processes import call

PORT = 5000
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
USERS = "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"
GROUPS = "root:x:0:\nnogroup:x:65534:\n"


class Registry(Images):
    def serve(self) -> None:
        blobs = self.blobs
        tags = {}
        for reference, described in self.manifests.items():
            name, tag = reference.split("/", 1)[1].split(":")
            tags[f"/v2/{name}/manifests/{tag}"] = str(described["digest"])

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                path = self.path.split("?")[0]
                digest = tags.get(path, path.rsplit("/", 1)[-1])
                if digest not in blobs:
                    self.send_error(404)
                    return
                content = blobs[digest]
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


def build(programs: pathlib.Path, sources: pathlib.Path) -> Registry:
    registry = Registry()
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
