"""Which events the cluster state yields, how they are folded, and what they are said to have cost."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.features.history.manager.record_writer import RecordWriter
from swarmpy.features.history.plan import events, records, timeline
from swarmpy.model.commands import PauseRepairs, RestartService
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Replica, ReplicatedVolume, VolumeHold, VolumeMove, VolumeUser
from swarmpy.model.streams.records import HOUR, MINUTE, TICK, Event, MemoryKill, Series, Span, Subject
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.problems.nodes import shown_status
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.sim.fakes.history_records import SimRecords
from swarmpy.state.changes import Put
from swarmpy.state.serialization import load, save
from tests.features.stacks.harness import service
from tests.features.stacks.release_harness import Releases, app
from tests.plan.harness import spec

WEB = Subject("service", "id", "s_web", "s")


def event(kind, at, length=0, **fields):
    return Event(kind=kind, subject=WEB, at=at, end=at + length, text="boom", **fields)


def stored(*batches):
    store = SimRecords()
    for batch in batches:
        RecordWriter(store).add_events(batch)
    return list(records.unpack(store.read(Span("events", 0, 1 << 62)), Event))


def folded(found):
    return timeline.fold(timeline.with_costs(found, [], 0, 1 << 62))


class Recorded(Releases):
    def __init__(self):
        self.batches = []
        super().__init__()

    def __setattr__(self, name, value):
        if name == "state" and hasattr(self, name):
            self.batches.append(events.between(self.state, value))
        super().__setattr__(name, value)


def test_a_rolled_back_release_is_recorded_once_although_the_log_is_replayed():
    h = Recorded()
    h.deploy(app(1))
    earlier = h.state
    h.deploy(app("crash"), atomic=True)
    assert not events.between(earlier, load(save(h.state)))
    entries = folded(stored(*h.batches))
    assert [one.text for one in entries if one.event.release] == [
        "release 1 succeeded",
        "release 2 failed",
        "release 3 (rollback to 1) succeeded",
    ]
    assert "alice" in entries[0].details[0]
    assert {one.event.text for one in entries if not one.event.release} == {"non-zero exit (1)"}
    assert stored(*h.batches, *h.batches) == stored(*h.batches)


def test_a_failover_names_both_nodes():
    h = Recorded()
    h.deploy(app(1))
    copies = tuple(Replica(id=name, node_id=f"node-{name}", node_name=name) for name in ("w1", "w2"))
    volume = ReplicatedVolume(id="v", name="data", size=1, phase="replicated", step="fencing", copies=copies)
    record = replace(new_volume(h.state, "data", "node-w1"), users=(VolumeUser("web", 1),))
    before = h.state.with_changes([Put(volume), Put(record)])
    [found] = events.between(
        before, before.with_changes([Put(replace(volume, step="", copies=copies[::-1]))])
    )
    assert (found.subject.name, found.text) == ("web", "volume data failed over from w1 to w2")
    sick = before.with_changes([Put(replace(volume, error="its copy failed"))])
    [found] = events.between(sick, sick.with_changes([Put(replace(volume, step="", copies=copies[::-1]))]))
    assert found.text == "volume data failed over from w1 to w2: its copy failed"
    held = before.with_changes([Put(replace(record, hold=VolumeHold("replication/v", 1, "a switch")))])
    [found] = events.between(held, held.with_changes([Put(replace(volume, step="", copies=copies[::-1]))]))
    assert (found.text, found.failed) == ("volume data switched over from w1 to w2", False)


def test_a_drain_is_not_over_until_its_move_is_and_the_timeline_has_the_move():
    def drained(*changes):
        states.append(states[-1].with_changes(changes))
        status = shown_status(states[-1], states[-1].nodes["node-w1"], "")
        return status.label, status.detail

    h = Recorded()
    h.set_node("w1", availability="drain")
    h.deploy(app(1))
    states = [h.state]
    record = replace(new_volume(h.state, "data", "node-w1"), users=(VolumeUser("web", 1),))
    moving = replace(record, move=VolumeMove(id="m", target="node-w2", phase="copying"))
    assert drained(Put(record)) == ("Drain", "it still has the data of data")
    assert drained(Put(moving)) == ("Draining", "volume data is moving to w2")
    assert "can be switched off" in drained(Put(replace(record, users=(), moved_to="node-w2")))[1]
    assert [one.text for old, new in pairwise(states) for one in events.between(old, new)] == [
        "volume data began to move from w1 to w2",
        "volume data moved from w1 to w2",
    ]


def test_a_superseded_update_ends_and_a_restart_has_its_own_title():
    h = Recorded()
    key = h.create(spec("plain", replicas=2))
    h.settle()
    h.update(key, spec("plain", replicas=2, image="web:2"))
    h.advance(1)
    h.update(key, spec("plain", replicas=2, image="web:3"))
    h.settle()
    h.submit(RestartService(service=key))
    h.settle()
    found = [(one.text, one.details) for one in stored(*h.batches) if one.kind == events.UPDATE]
    assert found == [
        ("update to web:2", ("superseded by a later change",)),
        ("update to web:3", ("update completed",)),
        ("restart", ("update completed",)),
    ]


def test_a_night_of_crashes_takes_few_records_and_one_entry_with_the_first_task():
    crashes = [event(events.TASK, at, task=f"t{at}") for at in range(0, 8 * HOUR, 3 * TICK)]
    found = stored(crashes[:7], crashes[7:])
    [entry] = folded(found)
    assert (len(found), entry.text, entry.event.task) == (96, "960 tasks failed: boom", "t0")


def test_distant_repeats_are_folded_only_if_the_screen_is_full():
    hourly = [event(events.MEMORY, hour * HOUR) for hour in range(20)]
    assert len(folded(hourly[:5])) == 5
    assert [entry.text for entry in folded(hourly)] == ["boom (20 times)"]


@pytest.mark.parametrize(("outages", "counts"), [(2, [1, 1]), (30, [25, 1, 1, 1, 1, 1])])
def test_the_latest_outages_of_a_node_stay_apart(outages, counts):
    h = Recorded()
    for _ in range(outages):
        for state in (NodeState.DOWN, NodeState.READY):
            h.advance(90)
            h.set_node("w1", state=state)
    entries = folded(stored(*h.batches))
    assert [one.event.kind for one in entries] == [events.NODE_DOWN, events.NODE_CHANGE] * len(counts)
    assert [one.event.count for one in entries[::2]] == counts


@pytest.mark.parametrize("ends_early", [False, True])
def test_a_pause_of_repairs_is_in_every_timeline_with_its_start_and_end(ends_early):
    h = Recorded()
    h.put(Put(replace(h.state.cluster, feature_level=FEATURE_LEVEL)))
    h.submit(PauseRepairs(duration=30 * MINUTE))
    h.advance(60 if ends_early else 1800)
    if ends_early:
        h.submit(PauseRepairs(duration=0))
    h.settle()
    entries = [one for one in folded(stored(*h.batches)) if timeline.concerns(WEB, one.event)]
    assert [one.text for one in entries] == ["repairs were paused for 30 min", "the pause of repairs ended"]


@given(
    st.dictionaries(st.integers(0, 359), st.integers(1, 9), max_size=20),
    st.lists(
        st.tuples(st.sampled_from(list(timeline.MARGINS)), st.integers(0, 60), st.integers(0, 30)), max_size=8
    ),
)
def test_every_failed_request_counts_exactly_once(errors, happened):
    series = Series(WEB, requests=[9] * 360, errors=[errors.get(tick, 0) for tick in range(360)])
    found = [event(kind, at * MINUTE, length * MINUTE) for kind, at, length in happened]
    entries = timeline.fold(timeline.with_costs(found, [(0, series)], 0, HOUR))
    assert sum(entry.failed_requests for entry in entries) == sum(errors.values())
    assert all(entry.failed_requests <= entry.requests for entry in entries)


def test_only_a_service_that_cannot_leave_a_lost_node_is_said_to_stay_down():
    h = Recorded()
    h.put(Put(replace(h.state.cluster, volume_affinity="auto")))
    h.deploy(
        service("pinned", constraints=["node.hostname==w1"]),
        service("db", mounts=[{"Type": "volume", "Source": "data", "Target": "/data"}]),
        service("free", 6),
        service("nowhere", constraints=["node.hostname==w9"]),
    )
    [db] = h.running(h.state.service_named("db").id)
    home = h.state.nodes[db.node_id].hostname
    for name in ("w1", home):
        h.set_node(name, state=NodeState.DOWN)
        h.settle()
    entries = [one for one in folded(stored(*h.batches)) if one.event.kind == events.STRANDED]
    assert not any("volume rm" in one.text for one in entries)
    assert sorted(
        (one.event.subject.name, one.text.partition(":")[0], one.event.count) for one in entries
    ) == [
        ("db", f"stayed down after {home} was lost", 1),
        ("pinned", "stayed down after w1 was lost", 1),
    ]


@pytest.mark.parametrize(
    ("survived", "task", "count", "is_listed"),
    [(False, "t1", 1, False), (True, "t1", 1, True), (False, "t2", 1, True), (False, "t1", 2, True)],
)
def test_failed_tasks_are_listed_unless_kills_for_memory_account_for_them(survived, task, count, is_listed):
    h = Releases()
    h.deploy(app(1))
    reported = MemoryKill(TICK, h.state.service_named("web").id, "t1", survived=survived)
    kill = events.of_kill(h.state, h.state.nodes["node-w1"], reported)
    failure = replace(event(events.TASK, TICK + 1, task=task, count=count), subject=kill.subject)
    listed = [entry.event for entry in folded([kill, failure])]
    assert (kill in listed, failure in listed) == (True, is_listed)


def test_only_a_rollback_that_a_person_asked_for_has_an_author():
    h = Recorded()
    h.deploy(app(1))
    h.deploy(app("crash"), atomic=True)
    h.deploy(app("2-crash"))
    h.roll_back()
    origins = {one.release: one.details[0] for one in stored(*h.batches) if one.release}
    assert origins[3] == "automatic: release 2 failed"
    assert origins[5].startswith("by alice")
