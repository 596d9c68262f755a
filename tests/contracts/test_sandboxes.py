"""Namespaces are seen as soon as they are mounted, and nobody waits on after that."""

from __future__ import annotations

import asyncio
import os
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.adapters.linux.sandboxes import MOUNTINFO, MountWatcher, is_mounted

pytestmark = pytest.mark.root


@pytest.fixture
def name() -> Iterator[str]:
    found = f"swpwatch{os.getpid()}"
    yield found
    subprocess.run(["ip", "netns", "delete", found], check=False, capture_output=True)


def make(name: str) -> None:
    subprocess.run(["ip", "netns", "add", name], check=True)


def watching() -> bool:
    return any(thread.name == "mounts" for thread in threading.enumerate())


async def test_a_namespace_that_appears_wakes_all_who_wait_and_the_thread_ends(name: str) -> None:
    watch, path = MountWatcher(), f"/run/netns/{name}"
    waiting = [asyncio.ensure_future(watch.wait_for(path, timeout=30)) for _ in range(3)]
    other = asyncio.ensure_future(watch.wait_for(path + "x", timeout=30))
    await asyncio.sleep(0)
    assert watching()
    await asyncio.to_thread(make, name)
    assert await asyncio.gather(*waiting) == [True, True, True]
    assert is_mounted(path)
    assert not other.done()
    other.cancel()
    await asyncio.gather(other, return_exceptions=True)
    async with asyncio.timeout(10):
        while watching():
            await asyncio.sleep(0.01)
    assert await watch.wait_for(path, timeout=0)


async def test_one_that_never_appears_is_not_waited_for_for_ever(name: str) -> None:
    assert not await MountWatcher().wait_for(f"/run/netns/{name}", timeout=0.05)


async def test_a_file_is_no_namespace(tmp_path) -> None:
    (tmp_path / "file").write_text("")
    assert not await MountWatcher().wait_for(str(tmp_path / "file"), timeout=0.05)


async def test_a_machine_without_a_thread_for_a_moment_has_one_later(
    name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """All later containers began without their balancers until the daemon was restarted."""

    def none(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    watch, path = MountWatcher(), f"/run/netns/{name}"
    files = len(os.listdir("/proc/self/fd"))
    with monkeypatch.context() as poor:
        poor.setattr(threading.Thread, "start", none)
        assert not await watch.wait_for(path, timeout=30)
    assert "no thread left" in caplog.text
    assert len(os.listdir("/proc/self/fd")) == files
    waiting = asyncio.ensure_future(watch.wait_for(path, timeout=30))
    await asyncio.sleep(0)
    assert watching()
    await asyncio.to_thread(make, name)
    assert await waiting


async def test_who_cannot_look_at_mounts_for_a_moment_looks_again(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No free descriptor, say: all later containers began without their balancers."""
    monkeypatch.setattr("swarmpy.adapters.linux.sandboxes.MOUNTINFO", str(tmp_path / "none"))
    watch, path = MountWatcher(), f"/run/netns/{name}"
    waiting = asyncio.ensure_future(watch.wait_for(path, timeout=30))
    await asyncio.to_thread(make, name)
    monkeypatch.setattr("swarmpy.adapters.linux.sandboxes.MOUNTINFO", MOUNTINFO)
    async with asyncio.timeout(10):
        assert await waiting
