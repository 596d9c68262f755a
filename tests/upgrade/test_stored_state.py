"""The state directories and the backups that released versions wrote load completely."""

import subprocess

import pytest
from msgspec.structs import replace

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.raft import RaftLog
from swarmpy.agent import journal
from swarmpy.features.disks.agent.journal import load_disks
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.features.wireguard.agent.journal import load_tunnel
from swarmpy.manager.store import Store
from swarmpy.model.kinds import REGISTRY
from swarmpy.node import record
from swarmpy.pki.encryption import DataKeys
from swarmpy.pki.identity import NodeIdentity
from swarmpy.plan import levels
from swarmpy.plan.releases import history
from swarmpy.plan.settings import specs
from swarmpy.sim.checkers.invariants import check
from swarmpy.state import serialization
from swarmpy.state.changes import Put
from swarmpy.streams import backup_file
from tests.adapters.raft.fakes import FakeClock, FakeEntropy, FakeTransport, Network
from tests.adapters.raft.one_member import wait_until_leader
from tests.plan.harness import PlanHarness
from tests.upgrade.followed import BRANCH, PREVIEW, PREVIEW_HOST
from tests.upgrade.release import BACKUPS, SECRET_FILE, STATES, passphrase, since
from tests.upgrade.stored_features import check_features_of_0_3, of_0_3


def check_features_of_0_2(state):
    assert state.named(REGISTRY["secret"], "password").data == b"second"
    assert state.named(REGISTRY["config"], "settings").data == b"a=1"
    assert [image.tags for image in of_0_3(state.images) if image.name != "text:1"] == [("pushed:1",)]
    assert [volume.name for volume in of_0_3(state.volumes) if volume.name != "notes"] == ["data"]
    assert [task.status.state.api_name for task in state.tasks_of(state.service_named("migrate").id)] == [
        "complete"
    ]
    assert state.service_named("yearly").view.labels["io.swarmpy.schedule"] == "@yearly"


def check_features_of_0_4(state, stored_cluster, version):
    blog, preview = state.follows["blog"], state.follows[PREVIEW]
    assert blog.repository.url.startswith("ssh://git@")
    assert blog.repository.host_key.startswith("ssh-ed25519 ")
    assert "PRIVATE KEY" in blog.repository.private_key
    settings = blog.settings
    assert (settings.branch, settings.previews, settings.limits.memory) == ("main", "feature/*", 512 << 20)
    assert settings.variables == {"PASSWORD": "production-password"}
    assert settings.preview_variables == {"PASSWORD": "preview-password"}
    assert (preview.parent, preview.branch, preview.host) == ("blog", BRANCH, PREVIEW_HOST)
    assert sorted((one.stack, one.subject, one.state, bool(one.log)) for one in state.builds) == [
        ("blog", "First", "succeeded", True),
        (PREVIEW, "Cart", "succeeded", True),
    ]
    assert state.users[blog.user_id].stacks == ("blog",)
    assert {"blog_posts", f"{PREVIEW}_posts"} <= {volume.name for volume in state.volumes}
    assert blog.compose_env_files == bool(stored_cluster.history_bytes) == (version in since("0.5.0"))
    assert stored_cluster.memory_guard == stored_cluster.replace_ejected == (version in since("0.6.0"))


def check_features_of_0_6(state):
    route = stored.of(state, "blog").routes["blog.test"]
    assert (route.service, route.replaces, route.options["eject"]) == ("blog_web", True, ("false",))
    assert [(one.host, one.eject) for one in state.service_named("blog_web").view.routes] == [
        ("blog.test", False)
    ]
    [failure] = state.route_health[state.service_named("broken").id].failures
    assert (failure.route, "with 5xx" in failure.evidence) == ("broken.test", True)
    assert all(node.description.boot_id and node.description.started_at for node in state.nodes)


def check_features_of_0_7(state):
    [route] = state.service_named("broken").view.routes
    assert (route.max_requests, list(route.deny)) == (4, ["192.0.2.0/24"])
    assert state.follows["blog"].settings.env.secret_files == {"key": SECRET_FILE}
    assert state.cluster.health_grace
    assert state.cluster.repairs_paused_until > state.at


def check_agent_files_of_0_3(disk, state, node_id, version):
    """A file that cannot be read counts as empty, so each must be seen to have its content."""
    disks, tunnel = load_disks(disk), load_tunnel(disk)
    assert disks.threshold == 85
    if version in since("0.9.0"):
        images = {task.view.container.image for task in state.tasks if task.node_id == node_id}
        assert set(disks.ledger.used_at) == {image.rpartition(":")[2] for image in images}
    else:
        further_images = len(state.builds) + len(state.checkpoints)  # each came with a new one
        assert len(disks.ledger.used_at) == 3 + further_images
    assert (len(tunnel.keys), tunnel.config.settings) == (1, state.cluster.wireguard)
    assert [peer.node_id for peer in tunnel.config.peers] == [
        one.id for one in state.nodes if one.id != node_id
    ]


def check_settings_change_no_spec(state, version):
    """Deploying what each stack's release declares, with the migrated settings, gives what runs."""
    for stack in {history.stack_of(one) for one in state.services} - {""}:
        settings = stored.of(state, stack)
        running = {one.name: one.spec for one in state.services if history.stack_of(one) == stack}
        declared = {name: specs.without_settings(text, settings) for name, text in running.items()}
        _, applied = specs.apply(state, settings, declared, "commit")
        for name, text in running.items():
            assert specs.comparable(applied[name]) == specs.comparable(text)
    if "blog" in state.follows:
        routed = stored.routed(stored.of(state, "blog"))
        assert set(routed.values()) == ({"web"} if version in since("0.6.0") else set())


def check_upgrade_changes_no_task(state, version):
    check_settings_change_no_spec(state, version)
    stage = PlanHarness()
    stage.state, stage.now = state, state.at
    upgraded = {"feature_level": levels.FEATURE_LEVEL, "swarmpy_version": levels.VERSION}
    stage.plan()
    stage.put(*(Put(replace(one, description=replace(one.description, **upgraded))) for one in state.nodes))
    stage.plan()
    assert stage.plan().changes == ()
    assert levels.gate_is_open(stage.state)
    assert (stage.state.cluster.volume_affinity, stage.state.cluster.health_grace) == ("auto", True)
    before, after = ({one.id: (one.desired, one.node_id) for one in at.tasks} for at in (state, stage.state))
    assert after == before
    assert check(stage.state) == []


@pytest.mark.parametrize("version", BACKUPS)
def test_a_backup_opens(version):
    backup = backup_file.read(BACKUPS[version].read_bytes(), passphrase(version))
    state = backup.state
    assert backup.manifest.swarmpy_version == version
    check_features_of_0_2(state)
    if version in since("0.3.0"):
        check_features_of_0_3(state, version)
    if version in since("0.4.0"):
        check_features_of_0_4(state, backup.stored_cluster, version)
    if version in since("0.6.0"):
        check_features_of_0_6(state)
    if version in since("0.7.0"):
        check_features_of_0_7(state)
    assert check(state) == []


@pytest.mark.parametrize(
    ("version", "level", "tasks"),
    [
        ("0.1.0", 0, 3),
        ("0.2.0", 1, 4),
        ("0.3.0", 2, 8),
        ("0.4.0", 3, 12),
        ("0.5.0", 4, 13),
        ("0.6.0", 5, 14),
        ("0.7.0", 6, 14),
        ("0.8.0", 7, 14),
        ("0.9.0", 8, 14),
    ],
)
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
    stored_cluster = serialization.load(store.save()()).cluster
    assert (stored_cluster.id, stored_cluster.feature_level) == (member.cluster_id, level)
    assert state.nodes[member.node_id].view.labels["rack"] == "1"
    assert {network.name for network in of_0_3(state.networks)} - {"shop_default"} == {
        "back",
        "ingress",
    }
    assert [container.name for container in state.standalone_containers] == ["standalone"]
    web = state.service_named("web")
    assert web.view.task_template.container.env == ("A=2",)
    assert "A=1" in web.previous_spec
    assert [port.published_port for port in web.ports] == [8080]
    running = {task.id: task.node_id for task in state.tasks if task.status.state.api_name == "running"}
    assert len(running) == tasks
    local = {task for task, node in running.items() if node == member.node_id}
    assert local <= {task.assigned.id for task in journal.load(disk).tasks}
    attached = {one.network_id for task in local for one in state.tasks[task].networks}
    assert set(journal.load_networks(disk).tables) == attached != set()
    if level:
        check_features_of_0_2(state)
    if level > 1:
        check_features_of_0_3(state, version)
        check_agent_files_of_0_3(disk, state, member.node_id, version)
    if level > 2:
        check_features_of_0_4(state, stored_cluster, version)
    if level > 4:
        check_features_of_0_6(state)
    if level > 5:
        check_features_of_0_7(state)
    assert check(state) == []
    check_upgrade_changes_no_task(state, version)
