"""MountWatcher detects a namespace as soon as it is mounted, and then stops watching."""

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


async def test_mount_wakes_all_waiters_and_thread_exits(name: str) -> None:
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


async def test_wait_times_out(name: str) -> None:
    assert not await MountWatcher().wait_for(f"/run/netns/{name}", timeout=0.05)


async def test_plain_file_is_not_a_namespace(tmp_path) -> None:
    (tmp_path / "file").write_text("")
    assert not await MountWatcher().wait_for(str(tmp_path / "file"), timeout=0.05)


async def test_recovers_after_thread_start_failure(
    name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise all later containers would start without load balancing until the daemon restarts."""

    def none(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    watch, path = MountWatcher(), f"/run/netns/{name}"
    files = len(os.listdir("/proc/self/fd"))
    with monkeypatch.context() as poor:
        poor.setattr(threading.Thread, "start", none)
        assert not await watch.wait_for(path, timeout=30)
    assert "cannot start a thread" in caplog.text
    assert len(os.listdir("/proc/self/fd")) == files
    waiting = asyncio.ensure_future(watch.wait_for(path, timeout=30))
    await asyncio.sleep(0)
    assert watching()
    await asyncio.to_thread(make, name)
    assert await waiting


async def test_retries_when_mountinfo_cannot_be_opened(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A brief lack of file descriptors must not leave later containers without load balancing."""
    monkeypatch.setattr("swarmpy.adapters.linux.sandboxes.MOUNTINFO", str(tmp_path / "none"))
    watch, path = MountWatcher(), f"/run/netns/{name}"
    waiting = asyncio.ensure_future(watch.wait_for(path, timeout=30))
    await asyncio.to_thread(make, name)
    monkeypatch.setattr("swarmpy.adapters.linux.sandboxes.MOUNTINFO", MOUNTINFO)
    async with asyncio.timeout(10):
        assert await waiting
