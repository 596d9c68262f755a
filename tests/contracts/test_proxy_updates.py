"""The real HAProxy, while an update replaces its program or a library."""

import asyncio
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from swarmpy.features.routes.adapter.proxy import proxy
from swarmpy.model import haproxy
from tests.cli.ssh.server import write_script
from tests.contracts.route_sites import A, site

__all__ = ["site"]
pytestmark = pytest.mark.root


@pytest.fixture
def files(site, monkeypatch):
    """Make the proxy run from copies of its program and of OpenSSL, and check for updates at each pass."""
    folder = site.directory.parent
    program = Path(shutil.copy(shutil.which("haproxy", path=haproxy.SEARCH_PATH), folder))
    linked = subprocess.check_output(["ldd", program], text=True)
    library = Path(shutil.copy(re.search(r"=> (\S+/libssl\S+)", linked)[1], folder))
    write_script(folder / "bin/haproxy", f'LD_LIBRARY_PATH={folder} exec {program} "$@"')
    monkeypatch.setattr(haproxy, "SEARCH_PATH", str(folder / "bin"))
    for name in ("UPDATE_INTERVAL", "UPDATE_RETRY_INTERVAL"):
        monkeypatch.setattr(proxy, name, 0, raising=False)
    return {"program": program, "library": library}


def update(path, data):
    new = path.with_suffix(".dpkg-new")
    new.write_bytes(data)
    new.chmod(0o755)
    new.replace(path)


def runs_old(pid, path):
    return f"{path} (deleted)" in Path(f"/proc/{pid}/maps").read_text()


async def worker_after_passes(site):
    for _ in range(3):
        await site.apply({A: "t1"})
    return (await site.workers())[0]


@pytest.mark.parametrize("name", ["program", "library"])
async def test_an_update_takes_effect_with_one_reload_that_fails_no_request(site, files, name):
    path, stop, answers = files[name], asyncio.Event(), []

    async def browse():
        while not stop.is_set():
            async with site.client() as client:
                for _ in range(5):
                    async with client.post("/") as reply:  # which the client would not retry
                        answers.append((await reply.json())["task"])

    await site.apply({A: "t2"})
    old = await worker_after_passes(site)
    slow = asyncio.create_task(site.get("a.test", "/slow"))
    await site.entered.wait()
    load = asyncio.gather(*(browse() for _ in range(3)))
    update(path, path.read_bytes())
    new = await worker_after_passes(site)
    stop.set()
    await load
    assert [runs_old(pid, path) for pid in (old, new, site.process.pid())] == [True, False, False]
    assert await worker_after_passes(site) == new
    site.release.set()
    assert ((await slow).task, set(answers)) == ("t1", {"t1"})


async def test_the_old_program_serves_until_the_new_one_can_start(site, files, caplog):
    old = await worker_after_passes(site)
    intact = files["library"].read_bytes()
    update(files["library"], b"broken")
    assert await worker_after_passes(site) == old
    await site.apply({A: "t2"})
    assert (await site.answers(1), "cannot reload HAProxy" in caplog.text) == (["t2"], True)
    update(files["library"], intact)
    assert await worker_after_passes(site) != old
