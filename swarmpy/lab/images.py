"""Lab images, built offline from the host's static busybox.

- busybox:latest: a shell and its tools.
- sleeper:latest: sleeps indefinitely and exits immediately on SIGTERM.
- web:1, web:2: an HTTP server on port 80 (or $PORT) that returns its version, its hostname and the client's
  address. `/?delay=SECONDS` delays the response, and $STATUS sets its status. It finishes accepted requests
  before exiting.

The build is reproducible, so image IDs are the same on all nodes.
"""

import hashlib
import io
import json
import platform
import subprocess
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

_PLATFORMS = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "riscv64": "riscv64"}

_SERVE_SCRIPT = """#!/bin/sh
# On SIGTERM or SIGINT, stop accepting connections and exit after the last response.
httpd -f -p "${PORT:-80}" -h /www &
server=$!
trap 'kill $server; while pidof httpd index.cgi >/dev/null; do usleep 20000; done; exit 0' TERM INT
wait $server
"""

_CGI_SCRIPT = """#!/bin/sh
case "$QUERY_STRING" in delay=*) sleep "${QUERY_STRING#delay=}";; esac
client=${REMOTE_ADDR#[}  # an IPv4 client of the IPv6 socket is [::ffff:ADDRESS]
client=${client%]}
[ -z "$STATUS" ] || printf 'Status: %s Error\\r\\n' "$STATUS"
printf 'Content-Type: text/plain\\r\\n\\r\\nversion=%s host=%s client=%s\\n' \
    "$VERSION" "$(hostname)" "${client#::ffff:}"
"""

_SLEEP_SCRIPT = """#!/bin/sh
trap 'exit 0' TERM INT
sleep 1000000000 &
wait $!
"""


@dataclass(frozen=True, slots=True)
class Image:
    """An image definition: reference, layers (uncompressed tar) and runtime defaults."""

    reference: str
    layers: tuple[bytes, ...]
    command: tuple[str, ...]
    env: tuple[str, ...] = ()
    port: int = 0
    settings: Mapping[str, object] = field(default_factory=dict)
    """Further keys of the image's `Config`, which override the others."""


def references() -> list[str]:
    """Return NAME:TAG for every lab image."""
    return ["busybox:latest", "sleeper:latest", "web:1", "web:2"]


def build_archive(busybox: Path) -> bytes:
    """Build an archive of all images for `docker load`."""
    base = _base_layer(busybox)
    sleeper = _script_layer({"bin/sleeper": _SLEEP_SCRIPT})
    web = _script_layer({"bin/serve": _SERVE_SCRIPT, "www/cgi-bin/index.cgi": _CGI_SCRIPT})
    images = [
        Image("busybox:latest", (base,), ("sh",)),
        Image("sleeper:latest", (base, sleeper), ("/bin/sleeper",)),
        *(
            Image(f"web:{version}", (base, web), ("/bin/serve",), (f"VERSION={version}",), 80)
            for version in (1, 2)
        ),
    ]
    return bundle(images)


def bundle(images: list[Image]) -> bytes:
    """Return an archive of the images for `docker load`."""
    files: dict[str, bytes] = {}
    manifest = []
    for image in images:
        config = json.dumps(_config(image), sort_keys=True).encode()
        name = f"{hashlib.sha256(config).hexdigest()}.json"
        files[name] = config
        layers = []
        for layer in image.layers:
            layers.append(f"{hashlib.sha256(layer).hexdigest()}/layer.tar")
            files[layers[-1]] = layer
        manifest.append({"Config": name, "RepoTags": [image.reference], "Layers": layers})
    files["manifest.json"] = json.dumps(manifest).encode()
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, data in files.items():
            tar.addfile(_tar_entry(name, size=len(data)), io.BytesIO(data))
    return out.getvalue()


def _config(image: Image) -> dict[str, object]:
    path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    runtime_config: dict[str, object] = {"Env": [path, *image.env], "Cmd": list(image.command)}
    if image.port:
        runtime_config["ExposedPorts"] = {f"{image.port}/tcp": {}}
    return {
        "architecture": _PLATFORMS.get(platform.machine(), platform.machine()),
        "os": "linux",
        "created": "2024-01-01T00:00:00Z",
        "config": {**runtime_config, **image.settings},
        "rootfs": {
            "type": "layers",
            "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in image.layers],
        },
        "history": [{"created": "2024-01-01T00:00:00Z"} for _ in image.layers],
    }


def _base_layer(busybox: Path) -> bytes:
    applets = subprocess.run([busybox, "--list"], check=True, capture_output=True, text=True).stdout.split()
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for directory in ("bin", "etc", "usr", "usr/bin", "sbin", "root", "proc", "sys", "dev", "var"):
            tar.addfile(_tar_entry(directory, kind=tarfile.DIRTYPE))
        tmp = _tar_entry("tmp", kind=tarfile.DIRTYPE)
        tmp.mode = 0o1777
        tar.addfile(tmp)
        program = busybox.read_bytes()
        tar.addfile(_tar_entry("bin/busybox", size=len(program)), io.BytesIO(program))
        for applet in sorted(set(applets) - {"busybox"}):
            link = _tar_entry(f"bin/{applet}", kind=tarfile.SYMTYPE)
            link.linkname = "busybox"
            tar.addfile(link)
        users = b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n"
        tar.addfile(_tar_entry("etc/passwd", size=len(users)), io.BytesIO(users))
        groups = b"root:x:0:\nnogroup:x:65534:\n"
        tar.addfile(_tar_entry("etc/group", size=len(groups)), io.BytesIO(groups))
    return out.getvalue()


def _script_layer(scripts: dict[str, str]) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, text in scripts.items():
            data = text.encode()
            tar.addfile(_tar_entry(name, size=len(data)), io.BytesIO(data))
    return out.getvalue()


def _tar_entry(name: str, *, size: int = 0, kind: bytes = tarfile.REGTYPE) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.size = size
    entry.type = kind
    entry.mode = 0o755
    return entry
