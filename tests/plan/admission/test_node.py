"""Admission of node and cluster commands."""

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError, FailedPrecondition, InvalidArgument, NotFound, OutOfSequence
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.objects import (
    Cluster,
    Network,
    Node,
    NodeDescription,
    NodeStatus,
    Service,
    Subnet,
    Task,
    TaskStatus,
)
from swarmpy.model.specs import Port
from swarmpy.plan.admission import cluster, node, tasks
from swarmpy.plan.admission.admit import admit
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

NOW = 1_000_000_000_000


def manager(name: str, *, seat: bool = True) -> Node:
    return Node(
        id=name,
        spec='{"Role":"manager","Availability":"active"}',
        role=Role.MANAGER,
        status=NodeStatus(state=NodeState.READY, address="10.0.0.1", since=1),
        manager_address=f"{name}:2377" if seat else "",
    )


def worker(name: str, state: NodeState = NodeState.READY) -> Node:
    spec = '{"Role":"worker","Availability":"active"}'
    return Node(id=name, spec=spec, status=NodeStatus(state=state, since=1))


def cluster_state(*items: Node | Service | Task) -> ClusterState:
    return ClusterState().with_changes(
        [Put(Cluster(id="c")), *(Put(item) for item in items)], index=7, at=NOW
    )


def apply_command(before: ClusterState, command: c.AnyCommand, **member_ids: bool) -> ClusterState:
    changes, _ = admit(NOW, before, command, member_ids)
    return before.with_changes(changes, index=8)


def published(*numbers: int, mode: str = "ingress") -> Service:
    return Service(
        id="s", name="web", spec="{}",
        ports=tuple(Port(target_port=80, published_port=number, publish_mode=mode) for number in numbers),
    )  # fmt: skip


@pytest.mark.parametrize(
    ("address", "data", "named"),
    [
        ("10.20.0.9", "", "--advertise-addr"),
        ("192.0.2.9", "10.20.0.255", "--data-path-addr"),
        ("fd12::9", "", "--advertise-addr"),
        ("192.0.2.9", "192.0.2.10", ""),
        ("10.20.1.0", "", ""),
        ("node-9.example", "", ""),
    ],
)
def test_join_from_inside_a_network_subnet_is_rejected(address: str, data: str, named: str) -> None:
    subnets = (
        Subnet(subnet="10.20.0.0/24", gateway="10.20.0.1"),
        Subnet(subnet="fd12::/64", gateway="fd12::1"),
    )
    net = Network(id="n", name="back", spec="{}", subnets=subnets)
    before = cluster_state().with_changes([Put(net)], index=8)
    join = c.JoinNode(
        id="w9", role=Role.WORKER, address=address, certificate="PEM", hostname="nine", data_address=data
    )
    if not named:
        assert "w9" in apply_command(before, join).nodes
        return
    with pytest.raises(InvalidArgument) as refused:
        apply_command(before, join)
    held = data or address
    subnet = "fd12::/64" if ":" in held else "10.20.0.0/24"
    assert refused.value.message == (
        f"this node's address {held} is in {subnet}, the subnet of network back: tasks on that network and "
        f"this node could not reach each other; join with {named} set to an address outside the subnet, or "
        "recreate the network with another subnet"
    )


def test_manager_join_is_rejected_if_its_port_is_published() -> None:
    join = c.JoinNode(
        id="m2", role=Role.MANAGER, address="10.0.0.2", certificate="PEM", hostname="two", listen_port=2400
    )
    with pytest.raises(FailedPrecondition) as refused:
        apply_command(cluster_state(published(2400)), join)
    assert refused.value.message == (
        "node two cannot be a manager: it listens on port 2400, which service 'web' (s) publishes on every "
        "node through the routing mesh; join with a different --listen-addr, or publish the service on "
        "another port"
    )
    for harmless in (published(2401), published(2400, mode="host")):
        assert apply_command(cluster_state(harmless), join).nodes["m2"].listen_port == 2400
    as_worker = apply_command(cluster_state(published(2400)), replace(join, role=Role.WORKER))
    assert as_worker.nodes["m2"].listen_port == 2400


def test_promotion_is_rejected_if_the_port_is_published() -> None:
    before = cluster_state(replace(worker("w1"), listen_port=2400), published(2400), manager("m1"))
    promote = c.UpdateNode(node="w1", version=7, spec='{"Role":"manager","Availability":"active"}')
    with pytest.raises(FailedPrecondition) as refused:
        apply_command(before, promote)
    assert "rejoin the node with a different --listen-addr" in refused.value.message
    drain = replace(promote, spec='{"Role":"worker","Availability":"drain"}')
    assert apply_command(before, drain).nodes["w1"].view.availability == "drain"
    unknown = cluster_state(
        worker("w1"), published(2400), manager("m1")
    )  # joined with a version that does not report its listen port
    assert apply_command(unknown, promote).nodes["w1"].view.role == "manager"


def test_init_creates_cluster_and_first_manager() -> None:
    command = c.InitCluster(
        cluster=Cluster(id="c"), node_id="m1", address="10.0.0.1", manager_address="10.0.0.1:2377",
        certificate="PEM", description=NodeDescription(hostname="one"), availability="drain",
    )  # fmt: skip
    made = apply_command(ClusterState(), command)
    assert made.nodes["m1"].role is Role.MANAGER
    assert made.nodes["m1"].view.availability == "drain"
    with pytest.raises(FailedPrecondition):
        apply_command(made, command)


@pytest.mark.parametrize(
    ("spec", "sentence"),
    [
        ('{"Name":"other"}', "the name cannot be changed"),
        ('{"CAConfig":{"NodeCertExpiry":1000}}', "minimum certificate expiry time is: 1h0m0s"),
        ('{"CAConfig":{"ExternalCAs":[{"URL":"x"}]}}', "ExternalCAs is not supported"),
        ('{"Dispatcher":{"HeartbeatPeriod":-1}}', "negative"),
        (
            '{"Dispatcher":{"HeartbeatPeriod":99999999}}',
            "invalid heartbeat period 0.099999999 s: nodes would be marked down between heartbeats; use at "
            "least 100ms (the default is 5s)",
        ),
        ('{"EncryptionConfig":{"AutoLockManagers":true}}', "autolock"),
        ('{"Dispatcher":{"HeartbeatPeriod":"soon"}}', "$.Dispatcher.HeartbeatPeriod"),
    ],
)
def test_invalid_cluster_spec_is_rejected(spec: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument) as refused:
        apply_command(cluster_state(), c.UpdateCluster(version=7, spec=spec))
    assert sentence in refused.value.message


def test_updating_the_cluster_keeps_tokens_that_are_not_rotated() -> None:
    before = cluster_state().with_changes(
        [Put(Cluster(id="c", worker_token="w", manager_token="m"))], index=7
    )
    after = apply_command(before, c.UpdateCluster(version=7, spec="{}", new_worker_token="w2"))
    assert after.cluster is not None
    assert (after.cluster.worker_token, after.cluster.manager_token) == ("w2", "m")
    with pytest.raises(OutOfSequence):
        apply_command(before, c.UpdateCluster(version=6, spec="{}"))
    with pytest.raises(FailedPrecondition):
        cluster.require_cluster(ClusterState())


def test_join() -> None:
    after = apply_command(
        cluster_state(), c.JoinNode(id="w1", role=Role.WORKER, address="10.0.0.2", certificate="PEM")
    )
    assert after.nodes["w1"].status.state is NodeState.UNKNOWN
    assert after.nodes["w1"].view.role == "worker"
    with pytest.raises(InvalidArgument):
        apply_command(
            cluster_state(),
            c.JoinNode(id="w1", role=Role.WORKER, address="", certificate="", availability="often"),
        )


def test_all_nodes_must_use_one_underlay_ip_version() -> None:
    def joins(before: ClusterState, key: str, address: str, **more: str) -> ClusterState:
        return apply_command(
            before, c.JoinNode(id=key, role=Role.WORKER, address=address, certificate="PEM", **more)
        )

    old = joins(ClusterState(cluster=cluster_state().cluster), "w1", "10.0.0.2")
    with pytest.raises(InvalidArgument) as refused:
        joins(old, "w2", "2001:db8::2")
    assert refused.value.message == (
        "this node's data path uses IPv6 (2001:db8::2), but node w1 uses IPv4 (10.0.0.2), and overlay "
        "networks cannot mix the two: join with --data-path-addr set to an IPv4 address of this node"
    )
    assert joins(old, "w2", "2001:db8::2", data_address="10.0.0.3").nodes["w2"].vtep == "10.0.0.3"
    ipv6 = joins(ClusterState(cluster=cluster_state().cluster), "w1", "2001:db8::1")
    assert joins(ipv6, "w2", "2001:db8::2").nodes["w2"].vtep == "2001:db8::2"
    with pytest.raises(InvalidArgument, match=r"uses IPv4 \(10\.0\.0\.2\), but node w1 uses IPv6"):
        joins(ipv6, "w2", "10.0.0.2")


@pytest.mark.parametrize(
    ("command", "kind", "sentence"),
    [
        (c.UpdateNode(node="w9", version=7, spec="{}"), NotFound, "node w9 not found"),
        (c.UpdateNode(node="w1", version=6, spec="{}"), OutOfSequence, "update out of sequence"),
        (c.UpdateNode(node="w1", version=7, spec='{"Role":"king"}'), InvalidArgument, "invalid Role"),
        (
            c.UpdateNode(node="w1", version=7, spec='{"Availability":"maybe"}'),
            InvalidArgument,
            "invalid Availability",
        ),
        (c.RemoveNode(node="w1"), FailedPrecondition, "is not down and can't be removed"),
        (c.RemoveNode(node="m1", force=True), FailedPrecondition, "must be demoted"),
    ],
)
def test_invalid_command_is_rejected(command: c.AnyCommand, kind: type[ClusterError], sentence: str) -> None:
    with pytest.raises(kind) as refused:
        apply_command(cluster_state(manager("m1"), worker("w1")), command, m1=True)
    assert sentence in refused.value.message


DEMOTED = '{"Role":"worker","Availability":"active"}'


def test_demotion_that_would_lose_quorum_is_rejected() -> None:
    alone = cluster_state(manager("m1"))
    with pytest.raises(FailedPrecondition, match="last manager"):
        apply_command(alone, c.UpdateNode(node="m1", version=7, spec=DEMOTED), m1=True)
    three = cluster_state(manager("m1"), manager("m2"), manager("m3"))
    with pytest.raises(FailedPrecondition, match="loss of quorum"):
        apply_command(three, c.UpdateNode(node="m3", version=7, spec=DEMOTED), m1=True, m2=False, m3=True)
    after = apply_command(three, c.UpdateNode(node="m3", version=7, spec=DEMOTED), m1=True, m2=True, m3=True)
    assert node.desired_role(after.nodes["m3"]) is Role.WORKER
    assert after.nodes["m3"].role is Role.MANAGER


def test_quorum_check_accounts_for_pending_demotion() -> None:
    four = cluster_state(manager("m1"), manager("m2"), manager("m3"), manager("m4"))
    member_ids = {"m1": True, "m2": True, "m3": True, "m4": False}
    after = apply_command(four, c.UpdateNode(node="m2", version=7, spec=DEMOTED), **member_ids)
    with pytest.raises(FailedPrecondition, match="1 of 2 remaining managers"):
        apply_command(after, c.UpdateNode(node="m3", version=7, spec=DEMOTED), **member_ids)


def test_non_voting_manager_can_be_demoted() -> None:
    """After --force-new-cluster there is one voter, but the other managers are still recorded as members."""
    three = cluster_state(manager("m1"), manager("m2"), manager("m3"))
    after = apply_command(three, c.UpdateNode(node="m2", version=7, spec=DEMOTED), m1=True)
    assert node.desired_role(after.nodes["m2"]) is Role.WORKER
    with pytest.raises(FailedPrecondition, match=r"loss of quorum \(no other manager is a voting"):
        apply_command(three, c.UpdateNode(node="m1", version=7, spec=DEMOTED), m1=True)


def test_a_removed_node_is_revoked() -> None:
    after = apply_command(cluster_state(manager("m1"), worker("w1", NodeState.DOWN)), c.RemoveNode(node="w1"))
    assert after.nodes.get("w1") is None
    assert after.cluster is not None
    assert [entry.node_id for entry in after.cluster.revoked] == ["w1"]


def test_revocation_outlasts_the_longest_certificate() -> None:
    """A 90-day certificate must stay revoked even if the configured lifetime was since cut to one hour."""
    before = cluster_state(manager("m1"), worker("w1", NodeState.DOWN))
    assert before.cluster is not None
    spec = '{"CAConfig": {"NodeCertExpiry": 3600000000000}}'
    shorter = apply_command(before, c.UpdateCluster(version=before.cluster.version, spec=spec))
    after = apply_command(shorter, c.RemoveNode(node="w1"))
    assert after.cluster is not None
    assert after.cluster.revoked[0].until > NOW + 90 * 24 * 3600 * 10**9


def test_role_version_is_the_time_of_the_request() -> None:
    """It is not the time the change is applied, and a request withdrawn before then has no effect."""
    now, words = NOW, list[int]()
    after = cluster_state(manager("m1"))

    def step(command: c.AnyCommand) -> None:
        nonlocal after, now
        now += 1
        after = after.with_changes(admit(now, after, command, {"m1": True})[0], index=now)
        words.append(after.nodes["w1"].role_version - NOW)

    def ask(role: str) -> None:
        step(c.UpdateNode(node="w1", version=after.nodes["w1"].version, spec=f'{{"Role":"{role}"}}'))

    step(c.JoinNode(id="w1", role=Role.WORKER, address="10.0.0.9", certificate=""))
    ask("manager")
    step(c.SetRole(node="w1", role=Role.MANAGER))
    step(c.SetRole(node="w1", role=Role.MANAGER, manager_address="10.0.0.9:2377"))
    ask("worker")
    ask("manager")
    step(c.SetRole(node="w1", role=Role.MANAGER, manager_address="10.0.0.9:2377"))
    ask("worker")
    step(c.SetRole(node="w1", role=Role.WORKER))
    assert words == [1, 1, 2, 2, 2, 2, 2, 2, 8]


def test_down_node_stays_down_until_ready() -> None:
    down = cluster_state(worker("w1", NodeState.DOWN))
    same = apply_command(down, c.ObserveNode(node="w1", state=NodeState.DISCONNECTED))
    assert same.nodes["w1"].status.state is NodeState.DOWN
    back = apply_command(down, c.ObserveNode(node="w1", state=NodeState.READY, address="10.0.0.9"))
    status = back.nodes["w1"].status
    assert (status.state, status.since, status.address) == (NodeState.READY, NOW, "10.0.0.9")


def test_address_change_to_other_ip_version_is_ignored() -> None:
    """Every node uses that address, so accepting it would break overlay networks cluster-wide."""
    join = c.JoinNode(id="w1", role=Role.WORKER, address="10.0.0.2", certificate="PEM")
    before = apply_command(cluster_state(manager("m1")), join)

    def seen(at: str) -> tuple[NodeState, str]:
        status = (
            apply_command(before, c.ObserveNode(node="w1", state=NodeState.READY, address=at))
            .nodes["w1"]
            .status
        )
        return status.state, status.address

    assert seen("10.0.0.9") == (NodeState.READY, "10.0.0.9")
    assert seen("2001:db8::9") == (NodeState.READY, "10.0.0.2")


def test_single_node_may_change_ip_version() -> None:
    before = apply_command(
        cluster_state(), c.JoinNode(id="w1", role=Role.WORKER, address="10.0.0.2", certificate="PEM")
    )
    after = apply_command(before, c.ObserveNode(node="w1", state=NodeState.READY, address="2001:db8::9"))
    assert after.nodes["w1"].vtep == "2001:db8::9"


def test_set_role_renew_certificate_and_leave() -> None:
    before = cluster_state(manager("m1"), worker("w1"))
    after = apply_command(before, c.SetRole(node="w1", role=Role.MANAGER, manager_address="w1:2377"))
    assert after.nodes["w1"].manager_address == "w1:2377"
    assert (
        node.set_role(NOW, after, c.SetRole(node="w1", role=Role.MANAGER, manager_address="w1:2377"))[0] == []
    )
    assert (
        apply_command(before, c.RenewCertificate(node="w1", certificate="P2")).nodes["w1"].certificate == "P2"
    )
    assert apply_command(before, c.LeaveCluster(node="w1")).nodes["w1"].status.state is NodeState.DOWN


def report(before: ClusterState, state: TaskState, by: str = "w1") -> TaskState:
    command = c.ReportTasks(node=by, statuses=(("t", TaskStatus(state=state)), ("unknown", TaskStatus())))
    changes, _ = tasks.report(NOW, before, command)
    return before.with_changes(changes).tasks["t"].status.state


def test_reports_only_advance_the_nodes_own_tasks() -> None:
    running = Task(
        id="t", service_id="s", service_name="web", node_id="w1", status=TaskStatus(state=TaskState.RUNNING)
    )
    before = cluster_state(worker("w1"), running)
    assert report(before, TaskState.FAILED) is TaskState.FAILED
    assert report(before, TaskState.STARTING) is TaskState.RUNNING
    assert report(before, TaskState.ORPHANED) is TaskState.RUNNING
    assert report(before, TaskState.FAILED, by="w2") is TaskState.RUNNING


def test_invalid_container_id_is_dropped() -> None:
    """The ID's prefix becomes a DNS name on all nodes of the task's networks."""
    starting = Task(
        id="t", service_id="s", service_name="web", node_id="w1", status=TaskStatus(state=TaskState.STARTING)
    )
    before = cluster_state(worker("w1"), starting)
    for said, taken in (("github.com", ""), ("ab" * 32 + "\n", ""), ("ab" * 32, "ab" * 32)):
        status = TaskStatus(state=TaskState.RUNNING, container_id=said)
        after = apply_command(before, c.ReportTasks(node="w1", statuses=(("t", status),)))
        assert after.tasks["t"].status == replace(status, container_id=taken)
