"""Notifications and `doctor --cluster` in a real cluster. The webhook listens on the lab's outside client."""

import json
import time

import pytest

from swarmpy.features.notifications.plan.timers import QUIET_TIME
from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.monitoring import webhook
from tests.webhook import TOKEN, Webhook, serving

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.destructive, pytest.mark.timeout(600)]


def findings(cluster: Cluster, *args: str) -> set[tuple[str, str]]:
    done = cluster.swarmpy("doctor", "--cluster", "--format", "json", *args, check=False)
    report = json.loads(done.stdout)
    assert done.returncode == (not report["healthy"])
    return {(item["name"], item["label"]) for item in report["findings"]}


def test_a_lost_node_and_a_lost_quorum_are_each_reported_once(cluster: Cluster) -> None:
    cluster.create("web", "--replicas", "5")
    cluster.create("db", "--constraint", "node.hostname==w1")
    cluster.wait_running("web", 5)
    cluster.wait_running("db", 1)
    with cluster.without_program("w2", "rsync"):
        found = findings(cluster)
    assert {("w2", "Host check: rsync"), ("db", "Would stay down: constraint")} <= found
    assert not [label for _, label in found if label in ("Host not checked", "Clock skew")]
    assert findings(cluster, "--without", "w2", "m3") == set()

    with serving(webhook(cluster)) as hook:
        cluster.swarmpy("notify", "add", "--name", "ops", "-", stdin=hook.url)
        lose_a_node(cluster, hook)
        cluster.swarmpy("service", "rm", "web", "db")
        lose_quorum(cluster, hook)
    for node in cluster.lab.members:
        assert TOKEN not in nodes.log_path(cluster.lab, node, "daemon").read_text(errors="replace")


def lose_a_node(cluster: Cluster, hook: Webhook) -> None:
    """A change of leader between the loss and the recovery repeats no message."""
    cluster.kill("w1", "node")
    wait_until(lambda: hook.messages, 90, "the webhook hears of the loss")
    assert {("w1", "Down"), ("w1", "Host not checked")} <= findings(cluster)
    leader = cluster.leader()
    wait_until(lambda: " ok " in cluster.swarmpy("notify", "ls").stdout, 30, "the delivery is recorded")
    cluster.kill(leader, "daemon")
    cluster.start(leader, "daemon")
    cluster.start("w1", "node")
    wait_until(lambda: hook.messages[1:], 150, "the webhook hears of the recovery")
    time.sleep(QUIET_TIME / 3e9)
    down, recovered = hook.messages
    assert (down["title"], recovered["title"]) == ("Down: node w1", "Recovered: node w1")
    assert "tasks or data there: db, web." in down["message"]


def lose_quorum(cluster: Cluster, hook: Webhook) -> None:
    """The surviving manager reports it."""
    earlier = len(hook.messages)

    def titles() -> list[str]:
        return [message["title"] for message in hook.messages[earlier:]]

    cluster.swarmpy("notify", "test", node="m2")
    for name in ("m2", "m3"):
        cluster.kill(name, "daemon")
    wait_until(lambda: titles()[1:], 90, "the webhook hears of the loss")
    assert findings(cluster) == {("Cluster", "Quorum lost")}
    for name in ("m2", "m3"):
        cluster.start(name, "daemon")
    wait_until(lambda: titles()[2:], 120, "the webhook hears of the recovery")
    assert titles() == ["Test", "Quorum lost", "Recovered: quorum"]
