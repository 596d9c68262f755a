"""The agent's task planner: individual transitions and invariants."""

import base64
import json

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.lifecycle import TaskState, is_valid_transition
from swarmpy.model.messages import AssignedTask
from swarmpy.model.objects import Attachment
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.plan.agent.tasks import model as n
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.agent.tasks import reconcile as p
from swarmpy.plan.agent.tasks.container import TASK_LABEL, create_body
from tests.plan.agent.task_harness import NODE, assigned, container, decide, local


def test_reboot_is_shutdown_not_failure() -> None:
    """The Engine reports exit code 255."""
    tasks, lost = {"t": local(TaskState.RUNNING)}, container("exited", exit_code=255, started_at=5)
    for booted, state in ((6, TaskState.SHUTDOWN), (4, TaskState.FAILED)):
        [report] = p.plan(7, n.WorkerState(NODE, "cluster", tasks, (lost,), complete=True, booted_at=booted))
        assert isinstance(report, n.Report)
        assert report.status.state is state


def kinds(actions: list[n.Action]) -> list[str]:
    return [
        action.status.state.api_name if isinstance(action, n.Report) else type(action).__name__
        for action in actions
    ]


@pytest.mark.parametrize(
    ("task", "containers", "expected"),
    [
        (local(TaskState.ASSIGNED), (), ["accepted", "preparing", "Pull"]),
        (local(TaskState.PREPARING, prepared=True), (), ["Create"]),
        (local(TaskState.PREPARING, engine_error="No such image: web:1"), (), ["rejected"]),
        (local(TaskState.PREPARING, TaskState.READY), (container("created"),), ["ready"]),
        (local(TaskState.READY, TaskState.READY), (container("created"),), []),
        (local(TaskState.READY), (container("created"),), ["starting", "Start"]),
        (local(TaskState.STARTING, engine_error="port is taken"), (container("created"),), ["failed"]),
        (local(TaskState.STARTING), (container("running", pid=9),), ["running"]),
        (local(TaskState.STARTING), (container("running", pid=9, health="healthy"),), ["running"]),
        (local(TaskState.STARTING), (container("paused", pid=9),), ["starting"]),  # its health is unknown
        (local(TaskState.RUNNING), (container("exited", exit_code=0),), ["complete"]),
        (local(TaskState.RUNNING), (container("exited", exit_code=3),), ["failed"]),
        (local(TaskState.RUNNING), (), ["failed"]),
        (local(TaskState.RUNNING, TaskState.SHUTDOWN), (container("running"),), ["Stop"]),
        (local(TaskState.RUNNING, TaskState.SHUTDOWN), (container("exited"),), ["shutdown"]),
        (local(TaskState.ASSIGNED, TaskState.SHUTDOWN), (), ["shutdown"]),
        (local(TaskState.PREPARING, TaskState.SHUTDOWN), (container("created"),), ["Remove"]),
        (local(TaskState.STARTING, TaskState.SHUTDOWN), (container("created"),), ["Remove"]),
        (local(TaskState.SHUTDOWN, TaskState.REMOVE), (container("exited"),), ["Remove"]),
        (local(TaskState.SHUTDOWN, TaskState.SHUTDOWN), (container("exited"),), []),
        (local(TaskState.RUNNING, unassigned=True), (container("running"),), ["Stop"]),
        (local(TaskState.RUNNING, unassigned=True), (container("exited"),), ["Remove"]),
        (local(TaskState.RUNNING, unassigned=True), (), ["Forget"]),
        (None, (container("running"),), ["Stop"]),
        (None, (container("exited"),), ["Remove"]),
        (None, (container("removing"),), []),
    ],
)
def test_next_step(
    task: n.LocalTask | None, containers: tuple[n.Container, ...], expected: list[str]
) -> None:
    assert kinds(decide(task, *containers)) == expected


def test_cpu_limit_above_host_uses_quota() -> None:
    """The Engine rejects NanoCpus above the host's CPU count. Swarm also uses a quota."""
    template = '{"ContainerSpec": {"Image": "x"}, "Resources": {"Limits": {"NanoCPUs": 64500000000}}}'
    host = create_body(assigned(template=template), NODE, "cluster", {})[0]["HostConfig"]
    assert (host["CpuPeriod"], host["CpuQuota"], "NanoCpus" in host) == (100_000, 6_450_000, False)


@pytest.mark.parametrize(
    ("cpus", "period", "quota"), [("1", 10**6, 10**3), ("9", 10**6, 9000), ("10", 10**5, 1000)]
)
def test_smallest_cpu_limits_meet_kernel_minimum(cpus: str, period: int, quota: int) -> None:
    """The kernel's minimum quota is 1,000 microseconds per period."""
    template = (
        f'{{"ContainerSpec": {{"Image": "x"}}, "Resources": {{"Limits": {{"NanoCPUs": {cpus}000000}}}}}}'
    )
    host = create_body(assigned(template=template), NODE, "cluster", {})[0]["HostConfig"]
    assert (host["CpuPeriod"], host["CpuQuota"]) == (period, quota)


def test_swap_limit_includes_memory() -> None:
    def told(swap: int) -> int:
        resources = {"Limits": {"MemoryBytes": 2**25}, "SwapBytes": swap}
        template = json.dumps({"ContainerSpec": {"Image": "x"}, "Resources": resources})
        return create_body(assigned(template=template), NODE, "cluster", {})[0]["HostConfig"]["MemorySwap"]

    assert [told(0), told(2**20), told(-1)] == [2**25, 2**25 + 2**20, -1]


def test_privileges_become_security_options() -> None:
    def told(**privileges: object) -> object:
        template = json.dumps({"ContainerSpec": {"Image": "x", "Privileges": privileges}})
        return create_body(assigned(template=template), NODE, "cluster", {})[0]["HostConfig"].get(
            "SecurityOpt"
        )

    assert told(Seccomp={"Mode": "default"}, AppArmor={"Mode": "default"}) is None
    assert told(NoNewPrivileges=True) == ["no-new-privileges=true"]
    assert told(SELinuxContext={"Disable": True}) == ["label=disable"]
    assert told(SELinuxContext={"Type": "t", "Level": "s0:c1"}) == ["label=type:t", "label=level:s0:c1"]
    assert told(Seccomp={"Mode": "unconfined"}, AppArmor={"Mode": "disabled"}) == [
        "seccomp=unconfined", "apparmor=unconfined",
    ]  # fmt: skip
    profile = base64.b64encode(b'{"defaultAction": "SCMP_ACT_ALLOW"}').decode()
    assert told(Seccomp={"Mode": "custom", "Profile": profile}) == [
        'seccomp={"defaultAction": "SCMP_ACT_ALLOW"}'
    ]


def test_tmpfs_options_are_passed_on() -> None:
    """Engines support them fully only through `--tmpfs`, not through mounts."""
    options = {"SizeBytes": 4096, "Mode": 0o1700, "Options": [["exec"], ["uid", "5"]]}
    mounts = [
        {"Type": "tmpfs", "Target": "/a", "ReadOnly": True, "TmpfsOptions": options},
        {"Type": "tmpfs", "Target": "/b", "TmpfsOptions": {"SizeBytes": 4096}},
    ]
    template = json.dumps({"ContainerSpec": {"Image": "x", "Mounts": mounts}})
    host = create_body(assigned(template=template), NODE, "cluster", {})[0]["HostConfig"]
    assert (host["Tmpfs"], host["Mounts"]) == ({"/a": "ro,size=4096,mode=1700,exec,uid=5"}, mounts[1:])


def test_orphans_wait_for_complete_assignment() -> None:
    assert decide(None, container("running"), complete=False) == []


def test_health_check_output_is_one_bounded_line() -> None:
    sick = container("running", health="unhealthy", health_log="\x1b\n" + "x" * 4000 + "\nrefused\n")
    report, _ = decide(local(TaskState.RUNNING), sick)
    assert isinstance(report, n.Report)
    assert report.stop_reason == f"unhealthy container: health check output: {'x' * 100}...{'x' * 89} refused"


@pytest.mark.parametrize("state", [TaskState.STARTING, TaskState.RUNNING])
def test_unhealthy_is_reported_once_if_the_leader_decides(state: TaskState) -> None:
    task = local(state)
    task = msgspec.structs.replace(
        task, assigned=msgspec.structs.replace(task.assigned, keeps_unhealthy=True)
    )
    [sick] = decide(task, container("running", health="unhealthy", health_log="refused"))
    assert (sick.status.state, sick.status.unhealthy, sick.stop_reason) == (state, True, "")
    assert sick.status.err == "unhealthy container: health check output: refused"
    assert ("start_period" in sick.status.message) == (state is TaskState.STARTING)
    task = msgspec.structs.replace(task, status=sick.status)
    assert decide(task, container("running", health="unhealthy", health_log="refused again")) == []
    [well] = decide(task, container("running", health="healthy"))
    assert (well.status.state, well.status.unhealthy, well.status.err) == (TaskState.RUNNING, False, "")
    [gone] = decide(task)
    assert (gone.status.state, gone.status.unhealthy) == (TaskState.FAILED, False)


def test_a_pause_does_not_shorten_the_start_period() -> None:
    def is_stopped(state: TaskState, age: int) -> bool:
        sick = container("running", health="unhealthy", started_at=7 - age, health_grace=6)
        return any(isinstance(action, n.Stop) for action in decide(local(state), sick))

    assert not is_stopped(TaskState.STARTING, 5)
    assert is_stopped(TaskState.STARTING, 6)
    assert is_stopped(TaskState.RUNNING, 5)


def test_unhealthy_is_stopped_and_then_failed() -> None:
    task = local(TaskState.RUNNING)
    said, stop = decide(task, container("running", health="unhealthy"))
    assert isinstance(said, n.Report)
    assert isinstance(stop, n.Stop)
    assert (said.stop_reason, stop.grace) == ("unhealthy container", 3.0)
    doomed = n.LocalTask(assigned=task.assigned, status=said.status, stop_reason=said.stop_reason)
    (end,) = decide(doomed, container("exited", exit_code=143))
    assert isinstance(end, n.Report)
    assert end.status.err == "task: non-zero exit (143): unhealthy container"


def test_lost_link_stops_and_fails_task() -> None:
    task = local(TaskState.RUNNING)
    said, stop = decide(task, container("running", pid=9, link_error="its link is gone"))
    assert isinstance(said, n.Report)
    assert isinstance(stop, n.Stop)
    assert (said.stop_reason, said.status.state, stop.grace) == ("its link is gone", TaskState.RUNNING, 3.0)
    doomed = msgspec.structs.replace(task, stop_reason=said.stop_reason)
    for code, err in ((0, "its link is gone"), (143, "task: non-zero exit (143): its link is gone")):
        (end,) = decide(doomed, container("exited", exit_code=code))
        assert isinstance(end, n.Report)
        assert (end.status.state, end.status.err) == (TaskState.FAILED, err)


def test_long_error_is_truncated() -> None:
    """A few long errors could make a node's report exceed the manager's message limit in every session."""
    task = msgspec.structs.replace(local(TaskState.STARTING), engine_error='exec: "' + 70_000 * "x")
    (end,) = decide(task, container("created"))
    assert isinstance(end, n.Report)
    assert (end.status.state, len(end.status.err)) == (TaskState.FAILED, 1000)


def test_unwanted_pull_is_cancelled() -> None:
    task = local(TaskState.PREPARING, TaskState.SHUTDOWN)
    state = n.WorkerState(
        NODE, "cluster", {"t": task}, (), in_flight=frozenset({"t"}), interruptible=frozenset({"t"})
    )
    assert p.plan(7, state) == (n.Cancel("t"),)


def test_adoption_never_regresses() -> None:
    known = local(TaskState.RUNNING)
    assert p.adopt(assigned(), known).status.state is TaskState.RUNNING
    told = p.adopt(replace_state(assigned(), TaskState.FAILED), known)
    assert told.status.state is TaskState.FAILED


def replace_state(task: AssignedTask, state: TaskState) -> AssignedTask:
    import msgspec

    return msgspec.structs.replace(task, state=state)


states = st.sampled_from([s for s in TaskState if s >= TaskState.ASSIGNED and s is not TaskState.REMOVE])
desired_states = st.sampled_from([TaskState.READY, TaskState.RUNNING, TaskState.SHUTDOWN, TaskState.REMOVE])
container_states = st.sampled_from(["created", "running", "paused", "exited", "dead", "removing"])
healths = st.sampled_from(["", "starting", "healthy", "unhealthy"])


published = st.lists(
    st.tuples(
        st.integers(79, 82), st.sampled_from(["tcp", "udp", "sctp"]), st.sampled_from(["ingress", "host"])
    ),
    max_size=3,
)
socket_states = st.builds(
    readiness.SocketState,
    ports=st.frozensets(st.integers(79, 82)),
    elapsed=st.floats(0, 30),
    unreadable=st.booleans(),
)
waits = st.sampled_from([None, "0s", "2s", "20s"])


def publishing(task: n.LocalTask, ports: list[tuple[int, str, str]], wait: str | None) -> n.LocalTask:
    """Return the task with published ports (target, protocol, mode) and a readiness timeout label."""
    rows = [{"TargetPort": one, "Protocol": protocol, "PublishMode": mode} for one, protocol, mode in ports]
    labels = {} if wait is None else {readiness.LABEL: wait}
    changed = msgspec.structs.replace(
        task.assigned, endpoint=json.dumps({"Ports": rows}), service_labels=labels
    )
    return msgspec.structs.replace(task, assigned=changed)


@given(
    states, desired_states, st.none() | st.tuples(container_states, healths, st.integers(0, 255)), st.booleans(), st.booleans(),
    published, socket_states, waits, st.booleans(),
)  # fmt: skip
def test_invariants(
    state: TaskState, desired: TaskState, seen: tuple[str, str, int] | None, prepared: bool, leaving: bool,
    ports: list[tuple[int, str, str]], looked: readiness.SocketState, wait: str | None, wired: bool,
) -> None:  # fmt: skip
    """States follow the lifecycle, there is at most one Engine action, and replanning after the reports
    repeats it. A task becomes RUNNING only when it is healthy, connected, and listening or timed out.
    """
    task = publishing(local(state, desired, prepared=prepared, unassigned=leaving), ports, wait)
    found = (
        ()
        if seen is None
        else (container(seen[0], health=seen[1], exit_code=seen[2], sockets=looked, network_ready=wired),)
    )
    actions = decide(task, *found)
    executor = [action for action in actions if not isinstance(action, n.Report | n.Forget)]
    assert len(executor) <= 1
    current = task
    for action in actions:
        if isinstance(action, n.Report):
            assert is_valid_transition(current.status.state, action.status.state)
            current = n.LocalTask(
                assigned=current.assigned, status=action.status, prepared=prepared, unassigned=leaving,
                stop_reason=action.stop_reason or current.stop_reason,
            )  # fmt: skip
    again = decide(current, *found)
    assert not any(isinstance(action, n.Report) for action in again) or again != actions
    if executor:
        assert [action for action in again if not isinstance(action, n.Report)] == executor
    waiting = _check_readiness_rule(task, current, found, ports, wait)
    assert waiting == any(isinstance(action, readiness.AwaitPorts) for action in actions)


def _check_readiness_rule(
    before: n.LocalTask, after: n.LocalTask, found: tuple[n.Container, ...],
    ports: list[tuple[int, str, str]], wait: str | None,
) -> bool:  # fmt: skip
    """Check the readiness rule with an independent implementation. Return whether sockets are polled."""
    if not found or not found[0].alive or before.unassigned or before.assigned.desired >= TaskState.SHUTDOWN:
        return False
    (one,) = found
    if before.status.state >= TaskState.RUNNING or one.health == "unhealthy":
        assert after.status.state >= before.status.state
        return False
    bound = {None: 10.0, "0s": 0.0, "2s": 2.0, "20s": 20.0}[wait]
    tcp = {number for number, protocol, _ in ports if protocol == "tcp"}
    silent = not tcp <= one.sockets.ports
    waiting = silent and one.health == "" and not one.sockets.unreadable and one.sockets.elapsed < bound
    runs = not waiting and one.health in ("", "healthy") and one.network_ready
    assert after.status.state is (TaskState.RUNNING if runs else TaskState.STARTING)
    assert (after.status.message != "started") == (
        not runs or (silent and one.health == "" and not one.sockets.unreadable and bound > 0)
    )
    return waiting


def test_await_lists_all_ports() -> None:
    """Ports that already listen are included, because all must listen at the same time."""
    task = publishing(local(TaskState.STARTING), [(80, "tcp", "ingress"), (81, "tcp", "host")], "20s")
    looked = readiness.SocketState(frozenset({80}), 5.0)
    assert decide(task, container("running", pid=9, sockets=looked)) == [
        readiness.AwaitPorts("t", "c", 9, frozenset({80, 81}), 15.0)
    ]
    late = readiness.SocketState(frozenset({80}), 20.0)
    (report,) = decide(task, container("running", pid=9, sockets=late))
    assert isinstance(report, n.Report)
    assert report.status.message == "started: nothing listened on TCP port 81 within 20 s"
    assert report.warning == "nothing listened on TCP port 81 within 20 s"


@pytest.mark.parametrize(
    ("route", "listening", "elapsed", "outcome"),
    [
        ("a.test,port=80", {81}, 299.0, "waits"),
        ("a.test,port=80", {81}, 300.0, "fails"),
        ("a.test,port=80", {80}, 9.0, "waits"),
        ("a.test,port=80", {80}, 10.0, "runs"),
        ("a.test,port=80;b.test,port=82", {80, 81}, 300.0, "fails"),
        ("a.test,port=80,maintenance=true", {81}, 0.0, "runs"),
    ],
)
def test_a_task_never_runs_without_listening_on_its_routes_port(route, listening, elapsed, outcome) -> None:
    task = local(TaskState.STARTING)
    endpoint = json.dumps({"Ports": [{"TargetPort": 81}], "Routed": True})
    routed = msgspec.structs.replace(
        task.assigned, endpoint=endpoint, service_labels={"io.swarmpy.routes": route}
    )
    sockets = readiness.SocketState(frozenset(listening), elapsed)
    actions = decide(
        msgspec.structs.replace(task, assigned=routed), container("running", pid=9, sockets=sockets)
    )
    kinds = {"waits": [readiness.AwaitPorts], "fails": [n.Report, n.Stop], "runs": [n.Report]}
    if outcome == "waits" and 80 not in listening:
        assert actions.pop().status.message == "starting: nothing listens on TCP port 80 yet"
    assert [type(action) for action in actions] == kinds[outcome]


@pytest.mark.parametrize(
    ("exposed", "listening", "elapsed", "health", "waits"),
    [
        ((3306, 33060), set(), 29.0, "", True),
        ((3306, 33060), {3306}, 1.0, "", False),
        ((3306,), set(), 30.0, "", False),
        ((3306,), set(), 1.0, "healthy", False),
        ((), set(), 0.0, "", False),
    ],
)
def test_an_awaited_task_runs_once_an_exposed_port_is_open(
    exposed, listening, elapsed, health, waits
) -> None:
    task = local(TaskState.STARTING)
    awaited = msgspec.structs.replace(task, assigned=msgspec.structs.replace(task.assigned, awaited=True))
    sockets = readiness.SocketState(frozenset(listening), elapsed)
    one = container("running", pid=9, sockets=sockets, exposed_ports=exposed, health=health)
    assert [type(action) for action in decide(awaited, one)] == [readiness.AwaitPorts if waits else n.Report]
    assert [type(action) for action in decide(task, one)] == [n.Report]


def test_invalid_wait_label_uses_default() -> None:
    """Managers reject it, but those of another version may not."""
    assert [readiness.wait_timeout({readiness.LABEL: text}) for text in ("ten", "-1s", "2h", "")] == [
        10.0
    ] * 4
    assert readiness.wait_timeout({}) == 10.0
    assert readiness.wait_timeout({readiness.LABEL: "1m30s"}) == 90.0


def test_create_body() -> None:
    body = create_body(assigned(), NODE, "cluster", {})[0]
    assert body["Image"] == "web:1"
    assert "SLOT=2" in body["Env"]
    assert body["Labels"]["com.docker.swarm.task.name"] == "web.2.t"
    assert body["Labels"]["com.docker.swarm.node.id"] == "n1"
    assert body["Labels"]["io.swarmpy.cluster"] == "cluster"


@pytest.mark.parametrize(
    ("asked", "told"),
    [
        # Without options, the Engine uses those of the host's resolv.conf, including `ndots`.
        ({}, {"DnsOptions": ["attempts:2"]}),
        ({"Options": ["ndots:0"]}, {"DnsOptions": ["attempts:2"]}),
        ({"Options": ["rotate"], "Search": ["corp"]}, {"DnsOptions": ["rotate"], "DnsSearch": ["corp"]}),
        ({"Options": ["ndots:2"], "Search": ["corp"]}, {"DnsOptions": ["ndots:2"], "DnsSearch": ["back", "corp"]}),
    ],
)  # fmt: skip
def test_service_names_resolve_for_any_ndots(asked: dict[str, list[str]], told: dict[str, list[str]]) -> None:
    """Once `ndots` is set, the Engine's resolver does not forward dotless names."""
    template = json.dumps({"ContainerSpec": {"Image": "web:1", "DNSConfig": asked}})
    task = msgspec.structs.replace(assigned(), template=template, networks=(Attachment(network_id="b"),))
    host = create_body(task, NODE, "cluster", {"b": LocalNetwork("back", dns_servers=("10.0.1.1",))})[0][
        "HostConfig"
    ]
    assert {key: one for key, one in host.items() if key.startswith("Dns")} == {"Dns": ["10.0.1.1"], **told}


@pytest.mark.parametrize(("hostname", "shared"), [("", {"back"}), ("api", set())])
def test_tasks_share_an_engine_network_only_where_their_names_mislead_nobody(
    hostname: str, shared: set[str]
) -> None:
    def engine_networks(key: str) -> set[str]:
        template = json.dumps({"ContainerSpec": {"Image": "web:1", "Hostname": hostname}})
        known = {"b": LocalNetwork("back"), "i": LocalNetwork("ingress", ingress=True)}
        networks = tuple(Attachment(network_id=one) for one in known)
        task = msgspec.structs.replace(assigned(), id=key, template=template, networks=networks)
        return {connection.network for connection in create_body(task, NODE, "cluster", known)[1]}

    assert engine_networks("t1") & engine_networks("t2") == shared


def test_dns_servers_on_container_networks_follow_ours() -> None:
    def told(*servers: str) -> list[str]:
        template = json.dumps({"ContainerSpec": {"Image": "web:1", "DNSConfig": {"Nameservers": servers}}})
        networks = (Attachment(network_id="i"), Attachment(network_id="b"))
        task = msgspec.structs.replace(assigned(), template=template, networks=networks)
        local_networks = {
            "i": LocalNetwork("ingress", ingress=True, subnets=("10.0.0.0/24",)),
            "b": LocalNetwork("back", dns_servers=("10.0.1.1",), subnets=("10.0.4.0/24", "10.0.1.0/24")),
        }
        return create_body(task, NODE, "cluster", local_networks)[0]["HostConfig"]["Dns"]

    assert told("10.0.1.53", "fd00::53", "9.9.9.9") == ["10.0.1.1", "10.0.1.53", "9.9.9.9"]
    assert told("9.9.9.9", "10.0.2.53") == ["10.0.1.1"]
    assert told("10.0.0.2") == ["10.0.1.1"], "an office's, whose addresses the ingress network has too"


@pytest.mark.parametrize(
    ("attached", "asking"),
    [
        ("ingress", "ingress"),
        ("ingress open", "open"),
        ("closed ingress", "closed"),
        ("closed open", "closed open"),
        ("closed", ""),
    ],
)
def test_ingress_asks_for_the_outbound_interface_only_as_the_only_overlay(attached: str, asking: str) -> None:
    known = {
        "ingress": LocalNetwork("ingress", ingress=True),
        "open": LocalNetwork("open"),
        "closed": LocalNetwork("closed", internal=True),
    }
    networks = tuple(Attachment(network_id=name) for name in attached.split())
    task = msgspec.structs.replace(assigned(), networks=networks)
    connections = create_body(task, NODE, "cluster", known)[1]
    found = [item.network_id for item in connections if item.options["io.swarmpy.isolated"] == "0"]
    assert found == asking.split()


def test_host_ports_and_bind_address() -> None:
    endpoint = json.dumps({"Ports": [
        {"TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host", "HostIP": "192.0.2.1"},
        {"TargetPort": 53, "Protocol": "udp", "PublishMode": "host"},
        {"TargetPort": 90, "PublishedPort": 90},
    ]})  # fmt: skip
    body = create_body(msgspec.structs.replace(assigned(), endpoint=endpoint), NODE, "cluster", {})[0]
    assert body["HostConfig"]["PortBindings"] == {
        "80/tcp": [{"HostIp": "192.0.2.1", "HostPort": "8080"}], "53/udp": [{"HostPort": ""}],
    }  # fmt: skip


@pytest.mark.parametrize("option", ["ReadOnlyNonRecursive", "ReadOnlyForceRecursive"])
def test_recursive_read_only_bind_options(option: str) -> None:
    mount = {"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": True, "BindOptions": {option: True}}
    template = json.dumps({"ContainerSpec": {"Image": "web:1", "Mounts": [mount]}})
    body = create_body(msgspec.structs.replace(assigned(), template=template), NODE, "cluster", {})[0]
    assert body["HostConfig"]["Mounts"] == [mount]


def test_mount_type_defaults_to_volume() -> None:
    """The same default as in admission."""
    mount = {"Type": "", "Source": "data", "Target": "/data"}
    template = json.dumps({"ContainerSpec": {"Image": "web:1", "Mounts": [mount]}})
    body = create_body(msgspec.structs.replace(assigned(), template=template), NODE, "cluster", {})[0]
    assert body["HostConfig"]["Mounts"] == [{**mount, "Type": "volume"}]


def test_host_entry_includes_all_aliases() -> None:
    template = json.dumps(
        {"ContainerSpec": {"Image": "web:1", "Hosts": ["10.0.0.1 db db.example", "fd00::1 x"]}}
    )
    body = create_body(msgspec.structs.replace(assigned(), template=template), NODE, "cluster", {})[0]
    assert body["HostConfig"]["ExtraHosts"] == ["db:10.0.0.1", "db.example:10.0.0.1", "x:fd00::1"]


def test_plan_is_independent_of_container_order() -> None:
    task = local(TaskState.RUNNING)
    twins = (container("running", pid=1), msgspec.structs.replace(container("exited"), id="d"))
    assert decide(task, *twins) == decide(task, *reversed(twins))


@pytest.mark.parametrize(
    ("service", "unassigned", "waits"),
    [("web", False, True), ("worker", False, False), ("worker", True, True)],
)
def test_single_writer_leaves_another_services_known_task_to_the_leader(service, unassigned, waits) -> None:
    new = local(TaskState.READY)
    new = msgspec.structs.replace(
        new, assigned=msgspec.structs.replace(new.assigned, exclusive_volumes=("v",))
    )
    stopping = msgspec.structs.replace(assigned(TaskState.SHUTDOWN), id="old", service_name=service)
    old = msgspec.structs.replace(local(TaskState.RUNNING), assigned=stopping, unassigned=unassigned)
    writer = n.Container(id="o", state="running", labels={TASK_LABEL: "old"}, written_volumes=("v",))
    state = n.WorkerState(
        NODE, "cluster", {"t": new, "old": old}, (container("created"), writer), complete=True
    )
    assert any(isinstance(action, n.Start) for action in p.plan(7, state)) != waits
