"""What receivers are told, and when."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.features.notifications.plan import alerts, messages
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument, OutOfSequence
from swarmpy.model.lifecycle import UNHEALTHY, TaskState
from swarmpy.model.objects import (
    Notification,
    Receiver,
    Replica,
    ReplicatedVolume,
    Snapshot,
    SnapshotSettings,
    User,
)
from swarmpy.model.objects.replicas import DAMAGED
from swarmpy.plan.problem_types import Problem
from swarmpy.state.changes import Put
from tests.features.notifications.harness import Watched
from tests.features.snapshots.repositories import REPOSITORY
from tests.plan.harness import GIB, SECOND, spec


def problem(subject="x", **fields):
    return Problem(
        **{
            "kind": "release",
            "subject": subject,
            "name": subject,
            "severity": "warning",
            "label": "Bad",
            "fix": "act",
        }
        | fields
    )


def test_a_short_problem_and_a_daemon_restart_are_not_reported():
    cluster = Watched()
    assert (
        cluster.node("down", 20)
        + cluster.node("ready", 60)
        + cluster.node("disconnected", 60)
        + cluster.node("ready", 60)
        == []
    )


def test_a_damaged_volume_and_its_repair_are_reported():
    cluster = Watched()
    volume = ReplicatedVolume(id="v", name="data", size=GIB, phase="replicated", serving=True)
    for error, title in ((DAMAGED, "Damaged file system: data"), ("", "Recovered: data")):
        copies = (
            Replica(id="a", node_id="node-w1", current=True, error=error),
            Replica(id="b", node_id="node-w2", current=True),
        )
        cluster.put(Put(replace(volume, copies=copies)))
        assert cluster.wait(60) == [title]


def test_fast_flapping_is_one_problem():
    cluster = Watched()
    titles = [title for _ in range(20) for title in cluster.node("down", 10) + cluster.node("ready", 20)]
    assert titles + cluster.wait(20) == ["Down: node w1", "Recovered: node w1"]


def test_slow_flapping_is_damped():
    cluster = Watched()
    titles = [title for _ in range(12) for title in cluster.node("down", 40) + cluster.node("ready", 100)]
    assert titles + cluster.wait(60) == ["Down: node w1", "Recovered: node w1"] * 3


def test_a_problem_is_reported_again_only_when_it_becomes_critical():
    cluster, titles = Watched(), []
    for severity in ("warning", "critical", "warning", "critical"):
        cluster.extra = [problem(severity=severity, label=severity)]
        titles += cluster.wait(60)
    assert titles == ["warning: stack x", "critical: stack x"]


def test_an_event_is_reported_once_has_no_end_and_is_not_news_to_a_later_receiver():
    cluster = Watched()
    cluster.extra = [
        problem("old", occurred_at=cluster.now - 1),
        problem("new", occurred_at=cluster.now, superseded=True),
    ]
    assert cluster.wait(2) == ["Bad: stack new"]
    cluster.new_leader()
    assert cluster.wait(60) == []
    cluster.extra = []
    assert (cluster.wait(60), cluster.receiver.alerts) == ([], ())


def test_a_lost_node_hides_no_later_problem_and_none_that_outlasts_it():
    cluster = Watched()
    db, web = cluster.pin("db"), cluster.create(spec("web", 2))
    cluster.run_agents()
    assert cluster.node("down", 60) == ["Down: node w1"]
    nowhere = {"Placement": {"Constraints": ["node.hostname==w9"]}}
    cluster.update(web, spec("web", 3, template=nowhere))
    cluster.update(db, spec("db", template=nowhere))
    assert cluster.wait(60) == ["Unschedulable: service web"]
    assert cluster.node("ready", 60) == ["Recovered: node w1"]
    assert "Not over: Unschedulable: service db" in cluster.bodies[-1]
    cluster.remove(db)
    assert cluster.wait(60) == ["Removed: service db"]


def test_a_health_checks_output_stays_in_the_cluster():
    cluster = Watched()
    key = cluster.pin("web")
    cluster.report(
        cluster.running(key)[0], TaskState.FAILED, f"task: non-zero exit (137): {UNHEALTHY}: pw=hunter2"
    )
    assert cluster.wait(40) == ["Failing: service web"]
    assert (UNHEALTHY in cluster.bodies[0], "hunter2" in cluster.bodies[0]) == (True, False)


def test_a_user_that_expires_has_not_recovered():
    cluster = Watched()
    cluster.put(
        Put(User(id="u", name="ci", role="admin", created_at=1, expires_at=cluster.now + 60 * SECOND))
    )
    assert cluster.wait(100)[1:] == ["Expired: user ci"]


def test_a_failed_snapshot_is_reported_at_once_and_turning_snapshots_off_is_no_recovery():
    cluster = Watched()
    original = cluster.state.cluster
    failed = Snapshot(id="s", state="failed", errors=("no space",))
    cluster.put(
        Put(replace(original, snapshots=SnapshotSettings(repository=REPOSITORY))),
        Put(failed),
    )
    assert cluster.wait(2) == ["Snapshot failed"]
    cluster.put(Put(original))
    assert cluster.wait(40) == ["Turned off: snapshots"]


def test_many_problems_at_once_are_one_bounded_message():
    cluster = Watched()
    cluster.extra = [
        problem(str(number), detail="y" * 900, delay=0) for number in range(alerts.MAX_ALERTS + 50)
    ]
    assert cluster.wait(4) == ["Bad: stack 0, and 999 more"]
    assert len(cluster.bodies[0]) < 1900
    assert "for the rest" in cluster.bodies[0]


@pytest.mark.parametrize("seed", range(5))
def test_alarms_and_recoveries_alternate_whatever_the_leader_does(seed):
    rng, cluster, titles = random.Random(seed), Watched(), []
    cluster.pin("db")
    for _ in range(20):
        titles += cluster.node(rng.choice(["down", "ready"]), rng.choice([4, 20, 50]))
        if rng.random() < 0.3:
            cluster.new_leader()
    cluster.new_leader()
    titles += cluster.node("down", 40) + cluster.node("ready", 70)
    assert titles == ["Down: node w1", "Recovered: node w1"] * max(1, len(titles) // 2)
    assert cluster.receiver.alerts == ()


def test_a_full_queue_keeps_the_message_on_its_way_and_the_newest():
    cluster = Watched()
    queued = tuple(Notification(title=str(number), body="", level="info") for number in range(60))
    record = c.RecordAlerts(id="r", version=cluster.receiver.version, alerts=(), messages=queued)
    cluster.submit(record)
    assert (cluster.receiver.queue, cluster.receiver.dropped) == ((queued[0], *queued[11:]), 10)
    with pytest.raises(OutOfSequence):
        cluster.submit(record)
    for _ in range(2):
        cluster.submit(c.RecordDelivery(id="r", number=0, sender="m1"))
    assert (cluster.receiver.sent, cluster.receiver.queue[0]) == (1, queued[11])


def test_names_and_the_audit_log_have_no_url():
    cluster = Watched()
    assert [(entry.phrase, entry.fields) for entry in cluster.audit] == [
        ("receiver added", {"receiver": "json", "id": "r", "service": "JSON"})
    ]
    cluster.submit(c.AddReceiver(receiver=Receiver(id="s", name="", url="json://other", service="JSON")))
    assert cluster.state.receivers["s"].name == "json-2"
    with pytest.raises(InvalidArgument, match="invalid name") as error:
        cluster.submit(c.AddReceiver(receiver=Receiver(id="t", name="json://h/s3cret", url="ops")))
    assert "s3cret" not in error.value.message


@given(st.text(st.sampled_from("@<>[]():!a \n\x1b\u202e\u2028"), max_size=30))
def test_plain_text_is_one_line_without_mentions_tags_or_links(text):
    line = messages.plain(text, 20)
    assert len(line) <= 20
    assert line.replace("\u200b", "").isprintable()
    assert not [word for word in ("@a", "<a", "<!", "<@", "](", "]:") if word in line]
