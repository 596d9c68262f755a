"""Contract tests for ports.TaskMounts, and tests specific to the tmpfs implementation."""

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from swarmpy.adapters.linux.task_mounts import TmpfsMounts, remove_all_mounts
from swarmpy.plan.agent.tasks.mounts import Mounts, TaskFile
from swarmpy.sim.fakes.mounts import SimMounts

FILES = Mounts((TaskFile("/a", b"one", 7, 8, 0o440), TaskFile("/b", b"two")))
API_SOCKET = Path("/etc/passwd")
"""Stands in for the daemon's socket, of which only the owner and mode are read."""


@pytest.fixture
def daemon(tmp_path_factory):
    """Factory for a new daemon's adapter, whose sockets reply with its name."""
    root, made = tmp_path_factory.mktemp("m") / "t", []

    def start(name="first"):
        class Greeting(asyncio.Protocol):
            def connection_made(self, transport):
                transport.write(name.encode())
                transport.close()

        made.append(TmpfsMounts("n", lambda _access: Greeting(), "/dev/null", API_SOCKET, root))
        return made[-1]

    yield start
    for item in made:
        item.close()
    subprocess.run(["umount", "--lazy", "--quiet", root], check=False)


@pytest.fixture(params=["fake", pytest.param("real", marks=pytest.mark.root)])
def mounts(request):
    return SimMounts() if request.param == "fake" else request.getfixturevalue("daemon")()


async def test_each_file_has_a_stable_source(mounts):
    sources = await mounts.prepare("t1", FILES)
    other = await mounts.prepare("t2", FILES)
    assert (len({*sources.files, *other.files}), sources.api) == (4, "")
    await mounts.retain({"t2"})
    assert await mounts.prepare("t1", FILES) == sources


@pytest.mark.root
async def test_files_have_their_owner_and_mode_and_a_later_daemon_removes_them(daemon):
    path = Path((await daemon().prepare("t1", FILES)).files[0])
    found = path.stat()
    assert (path.read_bytes(), found.st_uid, found.st_gid, found.st_mode & 0o777) == (b"one", 7, 8, 0o440)
    assert path.parents[2].stat().st_mode & 0o777 == 0o700
    later = daemon()
    await later.restore()
    await later.retain({"t1"})
    assert path.exists()
    await later.retain(set())
    assert os.listdir(path.parents[2]) == []


@pytest.mark.root
async def test_files_and_sockets_are_removed_without_the_node_id(daemon):
    first = daemon()
    root = Path((await first.prepare("t1", Mounts(FILES.files, api="cluster"))).files[0]).parents[2]
    first.close()
    second = daemon()
    await second.restore()
    second.close()
    remove_all_mounts(root)
    assert os.listdir(root) == []


@pytest.mark.root
@pytest.mark.parametrize(("kind", "model"), [("api", "/dev/null"), ("daemon", API_SOCKET)])
async def test_restarts_serve_the_socket_again_without_piling_up_mounts(daemon, kind, model):
    current = daemon()
    path = getattr(await current.prepare("t1", Mounts(api="cluster", daemon_targets=("/s",))), kind)
    for name in ("second", "third", "fourth"):
        current.close()
        current = daemon(name)
        await current.restore()
        reader, writer = await asyncio.open_unix_connection(path)
        assert await reader.read() == name.encode()
        writer.close()
        assert os.stat(path).st_mode & 0o777 == os.stat(model).st_mode & 0o777
        assert Path("/proc/self/mountinfo").read_text().count(f" {path} ") == 2
    await current.retain(set())
    assert path not in Path("/proc/self/mountinfo").read_text()


@pytest.mark.root
async def test_placeholders_are_empty_and_last_until_the_last_copy_ends(daemon, tmp_path):
    mounts = daemon()
    sources = await mounts.prepare("t1", Mounts(FILES.files, api="cluster"))
    paths = [*sources.files, sources.api]
    await mounts.retain(set())
    with mounts.placeholders("t1", [*paths, str(tmp_path / "a user's bind")]):
        with mounts.placeholders("t1", paths):
            await mounts.retain(set())
        assert [Path(path).read_bytes() for path in paths] == [b""] * 3
    assert os.listdir(Path(sources.api).parents[2]) == os.listdir(tmp_path) == []


@pytest.mark.root
async def test_a_task_that_starts_during_a_copy_gets_its_real_files(daemon):
    mounts = daemon()
    paths = (await mounts.prepare("t1", FILES)).files
    await mounts.retain(set())
    with mounts.placeholders("t1", paths):
        await mounts.prepare("t1", FILES)
    assert Path(paths[0]).read_bytes() == b"one"
    with mounts.placeholders("t1", paths):
        await mounts.retain(set())
    assert not Path(paths[0]).exists()
