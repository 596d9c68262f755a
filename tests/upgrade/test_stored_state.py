"""The state directories and the backup that released versions wrote load completely."""

import subprocess

import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.raft import RaftLog
from swarmpy.agent import journal
from swarmpy.manager.store import Store
from swarmpy.model.kinds import REGISTRY
from swarmpy.node import record
from swarmpy.pki.encryption import DataKeys
from swarmpy.pki.identity import NodeIdentity
from swarmpy.plan.pipeline import reconcile
from swarmpy.sim.checkers.invariants import check
from swarmpy.streams import backup_file
from tests.adapters.raft.fakes import FakeClock, FakeEntropy, FakeTransport, Network
from tests.adapters.raft.one_member import wait_until_leader
from tests.upgrade.release import BACKUP, PASSPHRASE, STATES


def check_features_of_0_2(state):
    assert state.named(REGISTRY["secret"], "password").data == b"second"
    assert state.named(REGISTRY["config"], "settings").data == b"a=1"
    assert [image.tags for image in state.images] == [("pushed:1",)]
    assert [volume.name for volume in state.volumes] == ["data"]
    assert [task.status.state.api_name for task in state.tasks_of(state.service_named("migrate").id)] == [
        "complete"
    ]
    assert state.service_named("yearly").view.labels["io.swarmpy.schedule"] == "@yearly"


def test_a_backup_of_0_2_opens():
    state = backup_file.read(BACKUP.read_bytes(), PASSPHRASE).state
    check_features_of_0_2(state)
    assert check(state) == []


@pytest.mark.parametrize(("version", "level", "tasks"), [("0.1.0", 0, 3), ("0.2.0", 1, 4)])
async def test_a_state_directory_loads(tmp_path, version, level, tasks):
    subprocess.run(["tar", "-xzf", STATES[version], "--no-same-owner", "-C", tmp_path], check=True)
    assert any("snap" in path.name for path in (tmp_path / "raft").iterdir())
    disk, store = FileDisk(tmp_path), Store()
    member, encryptor = record.load(disk), DataKeys.load(disk).encryptor()
    assert NodeIdentity.load(disk, encryptor).cert_pem.startswith(b"-----BEGIN CERTIFICATE")
    transport = FakeTransport(Network(1), member.node_id)
    log = RaftLog(
        member.node_id, member.advertise, disk, transport, FakeClock(), FakeEntropy(1), store, encryptor
    )
    await log.start()
    try:
        await wait_until_leader(log)
    finally:
        await log.stop()
        disk.close()

    state = store.state
    assert (state.cluster.id, state.cluster.feature_level) == (member.cluster_id, level)
    assert state.nodes[member.node_id].view.labels == {"rack": "1"}
    assert sorted(network.name for network in state.networks) == ["back", "ingress"]
    assert [container.name for container in state.standalone_containers] == ["standalone"]
    web = state.service_named("web")
    assert web.view.task_template.container.env == ("A=2",)
    assert "A=1" in web.previous_spec
    assert [port.published_port for port in web.ports] == [8080]
    running = {task.id for task in state.tasks if task.status.state.api_name == "running"}
    assert len(running) == tasks
    assert running <= {task.assigned.id for task in journal.load(disk).tasks}
    assert set(journal.load_networks(disk).tables) == set(state.networks.rows)
    if level:
        check_features_of_0_2(state)
    assert check(state) == []
    assert reconcile.plan(state.at, state).changes == ()
