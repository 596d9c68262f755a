"""What a release stored about a replicated volume and the memory guard is understood.

A node takes a file that it cannot read for a missing one, so each is compared with the cluster's state.
"""

import subprocess
from types import SimpleNamespace

import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.features.memory.agent import MemoryGuard
from swarmpy.features.replication.adapter import space
from swarmpy.features.replication.adapter.records import Files, Record, Runtime
from swarmpy.features.replication.agent import memory
from swarmpy.sim.checkers.invariants import check
from swarmpy.streams import backup_file
from tests.upgrade.release import REPLICAS, passphrase, since


@pytest.fixture(scope="module", params=list(REPLICAS))
def version(request):
    return request.param


@pytest.fixture(scope="module")
def files(tmp_path_factory, version):
    directory = tmp_path_factory.mktemp("replica")
    subprocess.run(["tar", "-xzf", REPLICAS[version], "--no-same-owner", "-C", directory], check=True)
    return directory


@pytest.fixture(scope="module")
def backup(files, version):
    return backup_file.read((files / "cluster.backup").read_bytes(), passphrase(version))


@pytest.fixture
def volume(backup):
    return backup.state.replicated_named("site_data")


def test_the_backup_has_both_copies(backup, volume, version):
    assert backup.manifest.swarmpy_version == version
    assert (volume.phase, volume.size) == ("replicated", 64 << 20)
    assert [(copy.node_name, copy.current) for copy in volume.copies] == [("n1", True), ("n2", True)]
    assert check(backup.state) == []


def test_the_agent_remembers_its_last_assignment(files, volume):
    disk = FileDisk(files)
    try:
        assignment = memory.load(disk)[volume.copies[0].id]
    finally:
        disk.close()
    assert (assignment.volume_id, assignment.epoch, assignment.role) == (volume.id, volume.epoch, "primary")
    assert [(one.id, one.current) for one in assignment.members] == [
        (copy.id, True) for copy in volume.copies
    ]


def test_the_adapter_finds_its_copy_and_the_running_resource(files, volume):
    copy = volume.copies[0]
    record = Files(files / space.RECORDS, Record).values[copy.id]
    assert (record.volume, record.reserved, record.failed) == (volume.name, volume.size, False)
    assert record.storage.startswith("/var/lib/docker/swarmpy-replicas")
    runtime = Files(files / "swarmpy-replicas", Runtime).values[copy.id]
    assert (runtime.attached, runtime.synchronous, runtime.size) == (True, True, volume.size)
    assert (runtime.link.port, runtime.link.secret) == (volume.port, volume.secret)


async def test_the_memory_guard_keeps_its_setting_without_a_leader(files, backup, version):
    disk = FileDisk(files)
    guard = MemoryGuard(SimpleNamespace(disk=disk, state=None), None)
    try:
        await guard.restore()
    finally:
        disk.close()
    assert guard._is_on == backup.stored_cluster.memory_guard == (version in since("0.6.0"))
    assert any(sample.available for sample in guard._saved) == (version in since("0.7.0"))
