"""The images of generated projects, and their upload to a lab's registry.

All run app.sh. An image's tag is KIND-USE, where the kind gives its settings, and the use says whether the tag
moves and which `pull_policy` goes with it. A Compose host has one image for each tag, so policies share none.
"""

import functools
import gzip
import hashlib
import http.client
import io
import json
import platform
import tarfile
from pathlib import Path

from swarmpy.lab import images as lab_images
from swarmpy.lab.preflight import find_busybox

SECOND = 10**9
ARCHITECTURE = lab_images._PLATFORMS[platform.machine()]
KINDS = {
    "plain": {},
    "wrapped": {"Entrypoint": ["/app", "entry"], "Cmd": ["default"], "WorkingDir": "/tmp", "User": "nobody"},
    "stateful": {"Volumes": {"/state": {}}},
    "failing": {"Healthcheck": {"Test": ["CMD", "false"], "Interval": 10 * SECOND, "Retries": 1}},
}
USES = {"fixed": None, "moving": None, "missing": "missing", "always": "always"}
DATABASE = "registry:5000/postgres:moving"
"""It runs the same application, under a name that swarmpy knows."""
_MEDIA = "application/vnd.docker."


def name(kind: str, use: str) -> str:
    return f"registry:5000/app:{kind}-{use}"


def publish(registry: str, version: int) -> None:
    """Point the tags at the images of a version. Only version 1 sets the fixed ones."""
    connection = http.client.HTTPConnection(registry, timeout=120)

    def send(method: str, path: str, body: bytes = b"", kind: str = "application/octet-stream") -> str:
        connection.request(method, path, body, {"Content-Type": kind})
        reply = connection.getresponse()
        text = reply.read()
        assert reply.status < 300, text
        return reply.getheader("Location", "")

    @functools.cache
    def upload(repository: str, data: bytes, kind: str) -> dict[str, object]:
        place = send("POST", f"/v2/{repository}/blobs/uploads/")
        send("PUT", f"{place}&digest={_digest(data)}", data)
        return {"mediaType": _MEDIA + kind, "size": len(data), "digest": _digest(data)}

    tags = {name(kind, use): kind for kind in KINDS for use in USES if version == 1 or use != "fixed"}
    for image, kind in (tags | {DATABASE: "plain"}).items():
        repository, tag = image.partition("/")[2].split(":")
        layers = (_busybox(), _application(version))
        settings = KINDS[kind]
        variables = ("FROM_IMAGE=yes", "BOTH=image")
        config = lab_images._config(lab_images.Image(image, layers, ("/app",), variables, settings=settings))
        manifest = {
            "schemaVersion": 2,
            "mediaType": _MEDIA + "distribution.manifest.v2+json",
            "config": upload(repository, json.dumps(config).encode(), "container.image.v1+json"),
            "layers": [upload(repository, _packed(one), "image.rootfs.diff.tar.gzip") for one in layers],
        }
        send("PUT", f"/v2/{repository}/manifests/{tag}", json.dumps(manifest).encode(), manifest["mediaType"])
    connection.close()


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


@functools.cache
def _packed(layer: bytes) -> bytes:
    return gzip.compress(layer, 1, mtime=0)


@functools.cache
def _busybox() -> bytes:
    return lab_images._base_layer(find_busybox())


@functools.cache
def _application(version: int) -> bytes:
    files = {
        "app": Path(__file__).with_name("app.sh").read_bytes(),
        "version": f"image-{version}\n".encode(),
        "state/from-image": f"image-{version}\n".encode(),
        "mnt/data/from-image": b"seeded\n",
        "mnt/data/part/from-image": b"seeded\n",
    }
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for path in ("scratch", "state", "mnt", "mnt/data", "mnt/data/part"):
            folder = tarfile.TarInfo(path)
            folder.type, folder.mode = tarfile.DIRTYPE, 0o777
            tar.addfile(folder)
        for path, data in files.items():
            entry = tarfile.TarInfo(path)
            entry.size, entry.mode = len(data), 0o755
            tar.addfile(entry, io.BytesIO(data))
    return archive.getvalue()
