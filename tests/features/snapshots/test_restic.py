"""The restic adapter, with the distribution's restic and a recent one, on a path, OpenSSH and an S3 server."""

import asyncio
import fcntl
import io
import os
import shutil
import signal
import socket
import stat
import subprocess
import tarfile
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.adapter.restic import commands, make_restic, process
from swarmpy.features.snapshots.api.volume_restores import find_manifest
from swarmpy.features.snapshots.port.restic import IncompleteListingError, ResticError
from swarmpy.features.snapshots.streams.repository import write_file, write_manifest
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.snapshots import TAG, Manifest
from swarmpy.model.specs import SECOND
from tests import restic_servers as servers
from tests.features.snapshots.repositories import KINDS, OURS, SERVERS, repository, restic

__all__ = ["repository", "restic"]

pytestmark = [pytest.mark.restic, pytest.mark.full]


def restic_processes(repository):
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            if repository.location in (entry / "cmdline").read_text().split("\0"):
                found.append(entry)
        except OSError, ValueError:
            continue
    return found


@pytest.mark.parametrize("kind", KINDS)
async def test_a_directory_comes_back(kind, restic, tmp_path):
    (data := tmp_path / "volume" / "_data").mkdir(parents=True, mode=0o700)
    (data / "file").write_bytes(content := os.urandom(100_000))
    with SERVERS[kind](tmp_path) as repository:
        with pytest.raises(ResticError) as error:
            await restic.snapshots(repository)
        assert error.value.missing, error.value
        await restic.init(repository)
        saved = await restic.backup(repository, str(data.parent), "_data", **OURS)
        (listed,) = await restic.snapshots(repository, "ours")
        assert listed.id.startswith(saved.id)
        assert saved.size == len(content)
        await restic.restore(repository, saved.id, str(tmp_path / "out"))
        for wrong, advice in wrong_credentials(kind, repository, tmp_path):
            with pytest.raises(ResticError, match=advice) as error:
                await restic.identify(wrong)
            assert not error.value.missing
            assert not any(secret in str(error.value) for secret in wrong.secrets)
    assert (tmp_path / "out/_data/file").read_bytes() == content
    assert (tmp_path / "out/_data").stat().st_mode & 0o777 == 0o700


async def test_one_path_is_read_and_no_link_is_followed(restic, repository, tmp_path):
    (folder := tmp_path / "volume/_data/a [b]*").mkdir(parents=True)
    (folder / "file").write_text("text")
    (folder / "file").chmod(0o640)
    (folder / "link").symlink_to("/etc")
    saved = await restic.backup(repository, str(tmp_path / "volume"), "_data", **OURS)
    path = f"/_data/{folder.name}"
    found = await restic.stat(repository, saved.id, f"{path}/file")
    assert (found.mode, found.size, found.mtime) == (0o100640, 4, int((folder / "file").stat().st_mtime))
    assert stat.S_ISDIR((await restic.stat(repository, saved.id, path)).mode)
    assert not stat.S_IFMT((await restic.stat(repository, saved.id, f"{path}/link")).mode)
    assert await restic.stat(repository, saved.id, f"{path}/link/passwd") is None
    archive = b"".join([chunk async for chunk in restic.dump(repository, saved.id, path)])
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        assert [(one.name, one.linkname) for one in tar] == [
            (f"{path[1:]}/file", ""),
            (f"{path[1:]}/link", "/etc"),
        ]
    assert not restic_processes(repository)


def wrong_credentials(kind, repository, directory):
    yield replace(repository, password="other-password"), "--password-file"
    if kind == "s3":
        yield replace(repository, env=repository.env | {"AWS_SECRET_ACCESS_KEY": "other-key"}), "--env-file"
    if kind == "sftp":
        private, public = servers.make_key(directory / "other")
        yield replace(repository, ssh_key=private), "--ssh-key"
        yield (
            replace(repository, known_hosts=f"{repository.known_hosts.split()[0]} {public}"),
            "--known-hosts",
        )


async def test_a_stream_that_fails_stores_nothing_and_shows_no_password(restic, repository, tmp_path):
    async def chunks():
        yield bytes(4 << 20)
        yield b"restic is reading by now"
        (running,) = restic_processes(repository)
        assert os.getpriority(os.PRIO_PROCESS, int(running.name)) == os.nice(0)
        assert (
            repository.password not in (running / "cmdline").read_text() + (running / "environ").read_text()
        )
        raise LookupError

    with pytest.raises(LookupError):
        await restic.backup_stream(repository, "file", chunks(), **OURS)
    assert await restic.snapshots(repository) == []
    assert not list(Path(repository.location, "locks").iterdir())


async def test_a_policy_concerns_only_our_snapshots_and_a_stale_lock_is_cleared(restic, repository):
    async def killed():
        yield bytes(4 << 20)
        os.kill(int(restic_processes(repository)[0].name), signal.SIGKILL)
        await asyncio.Event().wait()

    day = 86_400 * SECOND
    ids = [
        await write_file(restic, repository, "f", b"text", host, (TAG, "manifest"), time=number * day)
        for host, number in (("theirs", 20_000), ("ours", 20_001), ("ours", 20_002))
    ]
    with pytest.raises(ResticError):
        await restic.backup_stream(repository, "file", killed(), **OURS)
    assert list(Path(repository.location, "locks").iterdir())
    await restic.forget(repository, [ids[1]])
    await restic.prune(repository, repack=False)
    assert [item.time for item in await restic.snapshots(repository)] == [20_000 * day, 20_002 * day]
    assert [chunk async for chunk in restic.dump(repository, ids[2], "/f")] == [b"text"]


def damage(path):
    path.chmod(0o600)
    with path.open("r+b") as file:
        file.write(bytes(64))


async def test_an_unreadable_snapshot_is_never_taken_for_a_missing_one(restic, repository, tmp_path):
    manifests = [
        Manifest(id=f"s{n}", cluster_id="c", taken_at=n * SECOND, started_at=n * SECOND) for n in (1, 2)
    ]
    old, new = [await write_manifest(restic, repository, manifest) for manifest in manifests]
    (path,) = Path(repository.location, "snapshots").glob(f"{new}*")
    damage(path)
    shutil.rmtree(tmp_path / "cache")  # as on a new leader
    with pytest.raises(IncompleteListingError, match=path.name) as error:
        await restic.snapshots(repository)
    assert [item.id.startswith(old) for item in error.value.readable] == [True]
    with pytest.raises(ResticError, match="did not remove"):
        await restic.forget(repository, [path.name])
    with pytest.raises(ResticError):
        await restic.prune(repository)
    with pytest.raises(FailedPrecondition, match="--at 1970-01-01T00:00:01Z"):
        await find_manifest(restic, repository, "", None)
    assert await find_manifest(restic, repository, "", SECOND) == manifests[0]
    path.rename(tmp_path / path.name)  # the error's advice
    assert await find_manifest(restic, repository, "", None) == manifests[0]


@pytest.mark.parametrize("restic", ["distribution"], indirect=True)
async def test_a_listing_that_fails_entirely_is_not_empty(restic, repository, monkeypatch):
    monkeypatch.setattr(commands, "LISTING_TIMEOUT", 100)  # 0.14 gives up after a minute, later ones after 15
    (directory := Path(repository.location, "snapshots")).rmdir()
    directory.symlink_to(directory)
    with pytest.raises(ResticError):
        await restic.snapshots(repository)


async def test_a_slow_cpu_is_not_a_silent_repository(restic, repository, tmp_path, monkeypatch):
    monkeypatch.setattr(commands, "ANSWER_TIMEOUT", 3)
    (slow := tmp_path / "restic").write_text(
        f'#!/bin/bash\nwhile ((SECONDS < 5)); do :; done\nexec {shutil.which("restic", path=process.PATH)} "$@"'
    )
    slow.chmod(0o700)
    expected = await restic.identify(repository)
    monkeypatch.setattr(process, "PATH", f"{tmp_path}:{process.PATH}")
    assert await restic.identify(repository) == expected

    monkeypatch.setattr(process, "MAX_BUSY_SECONDS", 0)
    with pytest.raises(ResticError, match="did not answer"):
        await restic.identify(repository)


async def test_a_silent_repository_times_out(restic, tmp_path, monkeypatch):
    monkeypatch.setattr(commands, "ANSWER_TIMEOUT", 2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        location = f"rest:http://127.0.0.1:{silent.getsockname()[1]}/"
        with pytest.raises(ResticError, match="did not answer within 2 seconds"):
            await restic.identify(replace(servers.path_repository(tmp_path), location=location))


@pytest.mark.root
async def test_only_the_lock_of_an_ended_process_is_removed(restic, repository, tmp_path):
    async def hold(adapter):
        async def chunks():
            yield bytes(4 << 20)
            reading.set()
            await asyncio.Event().wait()

        reading = asyncio.Event()
        task = asyncio.create_task(adapter.backup_stream(repository, "file", chunks(), **OURS))
        await reading.wait()
        return task

    node, other = (make_restic(tmp_path / name, name) for name in ("worker", "other"))
    tasks = [await hold(node)]
    (dead,) = await restic.locks(repository)
    tasks += [await hold(node), await hold(other)]
    try:
        assert not await node.has_ended(dead)
        os.kill(dead.pid, signal.SIGKILL)
        await asyncio.wait(tasks[:1])
        locks = await restic.locks(repository)
        assert [lock for lock in locks if await node.has_ended(lock)] == [dead]
        assert not await other.has_ended(dead)
        with subprocess.Popen(["sleep", "60"]) as successor:
            assert await node.has_ended(replace(dead, pid=successor.pid)), "its process ID is in use again"
            successor.kill()
        await restic.unlock(repository, dead)
        assert set(await restic.locks(repository)) == set(locks) - {dead}
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def test_check_finds_damaged_data(restic, repository):
    await write_file(restic, repository, "f", os.urandom(100_000), **OURS)
    await restic.check(repository)
    pack = max(Path(repository.location).glob("data/*/*"), key=lambda path: path.stat().st_size)
    damage(pack)
    with pytest.raises(ResticError, match="errors"):
        await restic.check(repository)
    damaged = int(pack.name[:2], 16) % 2 + 1
    await restic.check(repository, part=(3 - damaged, 2))
    with pytest.raises(ResticError, match="errors"):
        await restic.check(repository, part=(damaged, 2))


@pytest.mark.root
@pytest.mark.parametrize("mounted", [False, True])
async def test_a_directory_that_becomes_a_link_leads_nowhere(restic, repository, tmp_path, mounted):
    (outside := tmp_path / "outside").mkdir()
    (outside / "z").write_text("of the host")
    (disk := tmp_path / "a volume" / "_data" / "disk").mkdir(parents=True)
    with ExitStack() as stack:
        if mounted:
            subprocess.run(["mount", "-t", "tmpfs", "tmpfs", disk], check=True)
            stack.callback(subprocess.run, ["umount", disk], check=True)
        (inner := disk / "directory").mkdir()
        (disk / "link").symlink_to(outside)
        (inner / "z").write_text("of the task")
        for number in range(20):  # more than restic opens ahead
            (inner / f"a{number}").touch()
        # restic has listed the directory when it opens these files, and waits there for the leases.
        stack.callback(signal.signal, signal.SIGIO, signal.signal(signal.SIGIO, signal.SIG_IGN))
        with ExitStack() as leases:
            files = [leases.enter_context(path.open()) for path in inner.glob("a*")]
            for file in files:
                fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            arguments = repository, str(disk.parents[1]), "_data"
            backup = asyncio.create_task(restic.backup(*arguments, **OURS, live=True))
            while not backup.done() and all(fcntl.fcntl(f, fcntl.F_GETLEASE) == fcntl.F_WRLCK for f in files):
                await asyncio.sleep(0.01)
            inner.rename(disk / "moved")
            inner.symlink_to(outside)
        with suppress(ResticError):
            await backup
        await restic.backup(*arguments, **OURS, live=True)
    for number, snapshot in enumerate(await restic.snapshots(repository)):
        await restic.restore(repository, snapshot.id, str(out := tmp_path / f"out{number}"))
        if not (found := out / "_data/disk/directory").is_symlink() and (found / "z").exists():
            assert (found / "z").read_text() != "of the host"
    assert (out / "_data/disk/moved/z").read_text() == "of the task"
    assert (out / "_data/disk/link").readlink() == outside
