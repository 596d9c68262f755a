"""A state directory written by version 0.1.0 loads completely."""

import subprocess

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.raft import RaftLog
from swarmpy.agent import journal
from swarmpy.manager.store import Store
from swarmpy.node import record
from swarmpy.pki.encryption import DataKeys
from swarmpy.pki.identity import NodeIdentity
from swarmpy.plan.pipeline import reconcile
from swarmpy.state.invariants import check
from tests.adapters.raft.fakes import FakeClock, FakeEntropy, FakeTransport, Network
from tests.adapters.raft.one_member import wait_until_leader
from tests.upgrade.release import STATE


async def test_state_directory_of_first_release_loads(tmp_path):
    subprocess.run(["tar", "-xzf", STATE, "--no-same-owner", "-C", tmp_path], check=True)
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
    assert (state.cluster.id, state.cluster.feature_level) == (member.cluster_id, 0)
    assert state.nodes[member.node_id].view.labels == {"rack": "1"}
    assert sorted(network.name for network in state.networks) == ["back", "ingress"]
    assert [container.name for container in state.standalone_containers] == ["standalone"]
    web = state.service_named("web")
    assert web.view.task_template.container.env == ("A=2",)
    assert "A=1" in web.previous_spec
    assert [port.published_port for port in web.ports] == [8080]
    running = {task.id for task in state.tasks if task.status.state.api_name == "running"}
    assert len(running) == 3
    assert running <= {task.assigned.id for task in journal.load(disk).tasks}
    assert set(journal.load_networks(disk).tables) == set(state.networks.rows)
    assert check(state) == []
    assert reconcile.plan(state.at, state).changes == ()
