"""Exports of multi-platform images from a real Engine with the containerd image store.

The Engine is Debian 13's, or the one that is unpacked in $SWARMPY_ENGINE_DIR.
"""

import hashlib
import io
import json
import os
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import docker
import pytest

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.features.images.adapter.engine import DockerImages
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.lab.engines import search_path
from swarmpy.ports import EngineError
from tests.contracts.dockerd import PrivateEngine
from tests.plugins.debian13 import ENGINE_DIR

pytestmark = [pytest.mark.lab, pytest.mark.debian13, pytest.mark.full]

OCI = "application/vnd.oci.image"


class ContainerdEngine(PrivateEngine):
    has_containerd_store = True

    def _spawn(self, command: list[str]) -> subprocess.Popen[bytes]:
        path = (
            f"PATH={search_path(Path(os.environ.get('SWARMPY_ENGINE_DIR', ENGINE_DIR)))}:{os.environ['PATH']}"
        )
        return super()._spawn(["env", path, *command])


@pytest.fixture(scope="module")
def engine() -> Iterator[docker.APIClient]:
    private = ContainerdEngine()
    try:
        private.start()
        with docker.APIClient(private.url, version="auto", timeout=120) as client:
            client.url = private.url
            yield client
    finally:
        private.stop()


def tar_of(files: dict[str, bytes]) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
    return out.getvalue()


def oci_archive(name: str, architectures: dict[str, bool]) -> bytes:
    """Return an image whose index lists all `architectures`, with the content of some, as after a pull."""
    files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def blob(kind: str, value: Any, present: bool = True) -> dict[str, Any]:
        media = {"mediaType": f"{OCI}.{kind}"}
        data = (
            value if isinstance(value, bytes) else json.dumps({"schemaVersion": 2, **media, **value}).encode()
        )
        digest = hashlib.sha256(data).hexdigest()
        if present:
            files[f"blobs/sha256/{digest}"] = data
        return media | {"digest": f"sha256:{digest}", "size": len(data)}

    manifests = []
    for architecture, present in architectures.items():
        platform = {"os": "linux", "architecture": architecture}
        layer = blob("layer.v1.tar", tar_of({name: architecture.encode()}), present)
        rootfs = {"type": "layers", "diff_ids": [layer["digest"]]}
        config = blob("config.v1+json", platform | {"rootfs": rootfs}, present)
        manifest = blob("manifest.v1+json", {"config": config, "layers": [layer]}, present)
        manifests.append(manifest | {"platform": platform})
    index = blob("index.v1+json", {"manifests": manifests})
    index["annotations"] = {"io.containerd.image.name": f"docker.io/library/{name}:latest"}
    return tar_of(files | {"index.json": json.dumps({"schemaVersion": 2, "manifests": [index]}).encode()})


@pytest.mark.parametrize("has_own", [True, False])
async def test_the_platforms_that_the_engine_has_are_exported(
    engine: docker.APIClient, tmp_path: Path, has_own: bool
) -> None:
    version, name = engine.version(), f"app-{has_own}".lower()
    architectures = {"s390x": True, version["Arch"]: has_own, "riscv64": False}
    list(engine.load_image(oci_archive(name, architectures)))
    client = DockerClient(engine.url)
    images = DockerImages(client, FileBlobStore(tmp_path))
    try:
        export = images.export_platforms(await images.inspect(name), lambda _: None)
        if has_own or int(version["Version"].partition(".")[0]) >= 28:
            assert {image.architecture for image in await export} == set(
                filter(architectures.get, architectures)
            )
        else:
            with pytest.raises(EngineError, match="pull it without --platform as well"):
                await export
    finally:
        await client.close()
