"""An answer of rsync, tar or the Engine that lacks something deletes nothing. For restic, see test_restic.py."""

import subprocess
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from swarmpy.adapters.docker.engine import DockerEngine
from swarmpy.adapters.volumes import files
from swarmpy.adapters.volumes.engine import EngineVolumes
from swarmpy.features.disks.adapter.storage import DockerStorage
from swarmpy.features.disks.plan.ledger import EngineImage
from swarmpy.model.streams.volumes import Pass
from swarmpy.ports import EngineError, VolumeError
from tests.adapters.rsync_copy import Copy


def hide_a_directory(root):
    """Create a directory whose path is too long for rsync to list and for tar to create."""
    subprocess.run(["mkdir", "-p", "/".join(["d" * 250] * 17)], cwd=root, check=True)


@pytest.mark.root
async def test_a_move_whose_source_is_not_listed_fully_is_never_committed(tmp_path):
    hide_a_directory((copy := Copy(tmp_path)).source)
    assert any(isinstance(end, VolumeError) for end in await copy.start(Pass.VERIFY)[0])


@pytest.mark.root
async def test_an_archive_that_is_not_extracted_fully_is_never_committed(tmp_path):
    hide_a_directory((copy := Copy(tmp_path)).source)
    with pytest.raises(VolumeError):
        await files.extract(files.archive(copy.source), copy.target)


@asynccontextmanager
async def forgetful_engine(directory):
    """Yield a client of an Engine that lists no container, although one uses each image and volume.

    As the real one does, it refuses to remove those unless it is forced.
    """
    removed = []

    async def handle(request):
        if request.method == "DELETE":
            if "force" not in request.query:
                return web.json_response({"message": "conflict: it is in use"}, status=409)
            removed.append(request.path)
        if request.path.endswith(("/containers/json", "/images/json")):
            return web.json_response([])
        return web.json_response({"ApiVersion": "1.41", "Version": "28.0.0", "RepoTags": ["app:latest"]})

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handle)
    await (runner := web.AppRunner(app)).setup()
    await web.UnixSite(runner, str(directory / "s")).start()
    engine = DockerEngine(f"unix://{directory}/s")
    try:
        yield engine.client
    finally:
        await engine.close()
        await runner.cleanup()
    assert removed == []


async def test_the_engine_has_the_last_word_on_what_seems_unused(tmp_path):
    async with forgetful_engine(tmp_path) as client:
        with pytest.raises(EngineError, match="in use"):
            await DockerStorage(client).remove_image(EngineImage(id="app", tags=("app:latest",)))
        with pytest.raises(EngineError, match="in use"):
            await EngineVolumes(client).remove("data")
