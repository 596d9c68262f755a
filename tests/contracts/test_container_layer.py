"""A container's own files, on a real Engine that does not tell where its writable layer is."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import docker
import pytest

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.task_access import EngineTaskAccess
from swarmpy.adapters.volumes.engine import EngineVolumes
from swarmpy.ports.volumes import ImagePath
from tests.contracts.dockerd import IMAGE, PrivateEngine

pytestmark = [pytest.mark.lab, pytest.mark.full]

WRITE = "mkdir -p /app /tmp; write() { printf 'SQLite format 3\\000rows' >>$1; }; "


@pytest.fixture
def engine() -> Iterator[PrivateEngine]:
    made = PrivateEngine()
    try:
        made.start()
        made.load_image()
        yield made
    finally:
        made.stop()


def run(api: docker.APIClient, image: str, script: str) -> str:
    host = api.create_host_config(network_mode="none")
    container = api.create_container(image, ["sh", "-c", WRITE + script], host_config=host)["Id"]
    api.start(container)
    assert api.wait(container)["StatusCode"] == 0
    return container


async def test_written_database_is_found_and_its_folder_is_copied_once(engine: PrivateEngine) -> None:
    with closing(docker.APIClient(engine.url, version="auto", timeout=60)) as api:
        image = api.commit(run(api, IMAGE, "write /app/seed; write /app/used"))["Id"]
        work = "chown 7 /app/seed; write /app/used; write /app/new; write /tmp/cache; echo >/app/text.db"
        container = run(api, image, work)
        folder = Path(api.create_volume("kept")["Mountpoint"])
        images = api.images(quiet=True)
        client = DockerClient(engine.url)
        try:
            found = await EngineTaskAccess(engine.url, client).layer_databases(container)
            assert found == ("/app/new", "/app/used")
            for content in ("SQLite format 3\0rows", "later"):
                await EngineVolumes(client).copy_folder("kept", ImagePath(IMAGE, "/app"), container)
                assert ((folder / "new").read_text(), (folder / "seed").stat().st_uid) == (content, 7)
                (folder / "new").write_text("later")
        finally:
            await client.close()
        assert api.images(quiet=True) == images
