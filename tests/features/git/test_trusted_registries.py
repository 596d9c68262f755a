"""A tag is found in every registry that a real Engine trusts."""

import json
import subprocess

import pytest

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.features.git.adapter.registries import EngineRegistries
from tests.contracts.dockerd import PrivateEngine
from tests.restic_servers import free_ports, serving

pytestmark = [pytest.mark.lab, pytest.mark.full]

ADDRESS = "127.0.0.2"
"""In 127.0.0.0/8, which is an insecure range of every Engine."""


@pytest.fixture(scope="module")
def engine():
    engine = PrivateEngine()
    try:
        engine.start()
        engine.load_image("probe:1")
        yield engine
    finally:
        engine.stop()


@pytest.fixture(params=["plain", "self-signed"])
def pushed(request, engine, tmp_path):
    """Yield a repository, and the digest of its tag 1."""
    (port,) = free_ports(ADDRESS, 1)
    http = {"addr": f"{ADDRESS}:{port}"}
    if request.param == "self-signed":
        command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -keyout key -out certificate"
        subprocess.run(command.split(), cwd=tmp_path, check=True)
        http["tls"] = {"certificate": "certificate", "key": "key"}
    config = {"version": "0.1", "storage": {"filesystem": {"rootdirectory": str(tmp_path)}}, "http": http}
    (tmp_path / "config.yml").write_text(json.dumps(config))
    repository = f"{ADDRESS}:{port}/app"
    with serving(["docker-registry", "serve", "config.yml"], tmp_path, ADDRESS, port):
        docker = ["docker", "-H", engine.url]
        subprocess.run([*docker, "tag", "probe:1", f"{repository}:1"], check=True)
        subprocess.run([*docker, "push", f"{repository}:1"], check=True)
        yield repository, next(tmp_path.rglob("tags/1/current/link")).read_text()


async def test_a_registry_is_down_only_if_the_engine_cannot_use_it_either(engine, pushed, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    repository, digest = pushed
    client = DockerClient(engine.url)
    registries = EngineRegistries(client)
    try:
        assert (await registries.look_up(f"{repository}:1", "")).digest == digest
        (closed,) = free_ports(ADDRESS, 1)
        assert (await registries.look_up(f"{ADDRESS}:{closed}/app:1", "")).is_down
        missing = await registries.look_up(f"{repository}:2", "")
        assert (missing.error, missing.is_down) == ("no such repository or tag", False)
    finally:
        await client.close()
