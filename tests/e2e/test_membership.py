"""Joins, leaves and role changes. Rejected commands print one error and change nothing."""

from collections.abc import Iterator

import pytest

from tests.e2e.cluster import WEB_1, Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(180)]
USAGE = 125
"""Exit status for invalid flags, as in Docker."""


def token(cluster: Cluster, role: str) -> str:
    return cluster.swarmpy("join-token", "-q", role).stdout.strip()


def address(cluster: Cluster, node: str) -> str:
    return f"{cluster.lab.node(node).address}:2377"


def standby_pids(cluster: Cluster, node: str) -> list[str]:
    """Return the node's standby DNS server processes."""
    return cluster.exec_on(node, "pgrep", "-f", "swarmpy[.]standin", check=False).stdout.split()


def rejoin(cluster: Cluster, node: str) -> None:
    cluster.swarmpy("join", "--token", token(cluster, "worker"), address(cluster, "m1"), node=node)
    wait_until(lambda: cluster.nodes()[node]["Status"] == "Ready", 30, f"{node} is Ready")


@pytest.fixture
def outsider(cluster: Cluster) -> Iterator[str]:
    """A node whose daemon runs but belongs to no cluster."""
    cluster.swarmpy("leave", node="w2")
    wait_until(lambda: cluster.nodes()["w2"]["Status"] == "Down", 30, "w2 is Down")
    cluster.swarmpy("node", "rm", "w2")
    yield "w2"
    rejoin(cluster, "w2")


@pytest.mark.destructive
def test_promote_and_demote(cluster: Cluster) -> None:
    cluster.swarmpy("node", "promote", "w1")
    wait_until(lambda: cluster.nodes()["w1"]["ManagerStatus"] == "Reachable", 45, "w1 is a manager")
    wait_until(
        lambda: cluster.swarmpy("node", "ls", node="w1", check=False).returncode == 0, 30, "w1 answers"
    )
    assert sorted(cluster.nodes("w1")) == ["m1", "m2", "m3", "w1", "w2"]
    cluster.swarmpy("node", "demote", "w1")
    wait_until(lambda: cluster.nodes()["w1"]["ManagerStatus"] == "", 45, "w1 is a worker")
    wait_until(
        lambda: cluster.swarmpy("node", "ls", node="w1", check=False).returncode == 1,
        30,
        "w1 rejects manager commands",
    )
    cluster.create("onw1", "--constraint", "node.hostname==w1")
    assert len(cluster.wait_running("onw1", 1)) == 1


def change_address(cluster: Cluster, node: str, old: str, new: str) -> None:
    """Change a manager's address and wait until the cluster knows the new one."""
    # One command, because a host without an address for a few seconds is correctly marked down.
    script = f"ip address del {old}/24 dev eth0; ip address replace {new}/24 dev eth0"
    script += f" && ip route replace default via {old.rpartition('.')[0]}.254"
    cluster.exec_on(node, "sh", "-c", script)
    form = "{{.Status.Addr}} {{.ManagerStatus.Addr}} {{.ManagerStatus.Reachability}} {{.Status.State}}"
    shown = f"{new} {new}:2377 reachable ready"
    wait_until(
        lambda: cluster.swarmpy("node", "inspect", node, "--format", form).stdout.strip() == shown, 45, shown
    )
    assert cluster.swarmpy("node", "ls", node=node).stdout


@pytest.mark.destructive
@pytest.mark.full
def test_manager_survives_address_change(cluster: Cluster) -> None:
    """For example after a new DHCP lease. Its containers are untouched, and it can move back the same way."""
    cluster.create("stays", "--constraint", "node.hostname==m3")
    cluster.wait_running("stays", 1)
    before = cluster.containers("stays", "m3")
    old = cluster.lab.node("m3").address
    new = f"{old.rpartition('.')[0]}.33"
    try:
        change_address(cluster, "m3", old, new)
    finally:
        change_address(cluster, "m3", new, old)
    assert cluster.containers("stays", "m3") == before


@pytest.mark.destructive
@pytest.mark.full
def test_node_can_rejoin_after_leave(cluster: Cluster, outsider: str) -> None:
    assert sorted(cluster.nodes()) == ["m1", "m2", "m3", "w1"]
    assert cluster.swarmpy("info", node=outsider, check=False).returncode == 0
    rejoin(cluster, outsider)
    cluster.swarmpy("network", "create", "-d", "overlay", "named")
    cluster.create("back", "--constraint", "node.hostname==w2", "--network", "named")
    assert len(cluster.wait_running("back", 1)) == 1
    wait_until(lambda: len(standby_pids(cluster, outsider)) == 1, 10, "one standby DNS server is running")
    cluster.swarmpy("service", "rm", "back")
    cluster.swarmpy("leave", node=outsider)
    wait_until(lambda: cluster.nodes()["w2"]["Status"] == "Down", 30, "w2 is Down")
    wait_until(lambda: not standby_pids(cluster, outsider), 10, "the standby DNS server has exited")
    cluster.swarmpy("node", "rm", "w2")
    removed = ("network", "rm", "named")
    wait_until(lambda: cluster.swarmpy(*removed, check=False).returncode == 0, 30, "the network is removed")


@pytest.mark.destructive
@pytest.mark.full
def test_rejected_joins(cluster: Cluster, outsider: str) -> None:
    good, at = token(cluster, "worker"), address(cluster, "m1")
    table = [
        (["--token", "SWMTKN-1-foo-bar", at], "invalid join token: it should look like"),
        (["--token", good[:-5] + "aaaaa", at], "this token is not current"),
        (["--token", good, address(cluster, "c1")], "connection refused by"),
        (["--token", good, "192.0.2.1:2377"], "no route to host"),
        ([at], "a join token is required"),
    ]
    for words, message in table:
        done = cluster.swarmpy("join", *words, node=outsider, check=False)
        assert done.returncode == 1, words
        assert message in done.stderr
        assert (done.stdout, done.stderr.count("\n")) == ("", 1)
        assert sorted(cluster.nodes()) == ["m1", "m2", "m3", "w1"]
    refused = cluster.swarmpy("node", "ls", node=outsider, check=False)
    assert refused.returncode == 1
    assert "This node is not a swarm manager" in refused.stderr


REJECTED_COMMANDS: list[tuple[list[str], int, str]] = [
    (["init"], 1, "This node is already part of a swarm"),
    (["join", "--token", "x", "10.0.0.1:2377"], 1, "This node is already part of a swarm"),
    (["leave"], 1, "You are attempting to leave the swarm on a node that is participating as a manager"),
    (["join-token", "boss"], 1, "unknown role boss"),
    (["node", "inspect", "nope"], 1, "node nope not found"),
    (["node", "rm", "w1"], 1, "is not down and can't be removed"),
    (["node", "update", "--availability", "gone", "w1"], 1, 'invalid availability "gone"'),
    (["service", "rm", "nope"], 1, "service nope not found"),
    (["service", "scale", "nope=3"], 1, "service nope not found"),
    (["service", "create", "-d", "--name", "a.b", WEB_1], 1, "valid as a DNS name component"),
    (["service", "create", "-d", "--name", "taken", WEB_1], 1, "taken"),
    (["service", "create", "-d", "--constraint", "foo", WEB_1], 1, "constraint"),
    (["service", "create", "-d", "--mode", "sideways", WEB_1], 1, "unknown mode: sideways"),
    (["service", "create", "--replicas", "x", WEB_1], USAGE, 'invalid argument "x" for "--replicas"'),
    (["service", "create", "--bogus", WEB_1], USAGE, "unknown flag: --bogus"),
    (["service", "create"], 1, "requires at least 1 argument"),
    (["frobnicate"], 1, "unknown command"),
]


def test_rejected_commands(cluster: Cluster) -> None:
    cluster.create("taken", "--replicas", "0")
    before = cluster_summary(cluster)
    for words, status, message in REJECTED_COMMANDS:
        done = cluster.swarmpy(*words, check=False)
        assert (done.returncode, words) == (status, words)
        assert message in done.stderr.splitlines()[0], words
        assert "Traceback" not in done.stderr
    assert cluster_summary(cluster) == before


@pytest.mark.full
def test_ambiguous_id_prefix_is_rejected(cluster: Cluster) -> None:
    starts: set[str] = set()
    for number in range(40):  # 36 characters: two of 37 IDs share the first
        name = f"many{number}"
        cluster.create(name, "--replicas", "0")
        identity = cluster.swarmpy("service", "inspect", "--format", "{{.ID}}", name).stdout
        if identity[0] in starts:
            break
        starts.add(identity[0])
    done = cluster.swarmpy("service", "rm", identity[0], check=False)
    assert done.returncode == 1
    assert f"service {identity[0]} is ambiguous" in done.stderr
    assert len(cluster.swarmpy("service", "ls", "-q").stdout.split()) == number + 1


def cluster_summary(cluster: Cluster) -> list[str]:
    """Return the state that a rejected command must not change: nodes, and services with their versions."""
    services = cluster.swarmpy("service", "ls", "-q").stdout.split()
    words = ["inspect", "--format", "{{.ID}} {{.Version.Index}}"]
    versions = cluster.swarmpy("service", *words, *services).stdout if services else ""
    nodes = cluster.swarmpy("node", "ls", "--format", "{{.ID}} {{.Availability}} {{.ManagerStatus}}").stdout
    return sorted([*versions.splitlines(), *nodes.splitlines()])
