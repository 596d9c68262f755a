"""Work queues and timers keep the order of a full plan and visit each service only a few times."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.orchestrator.modes import replicated
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.pipeline.work_queue import Timers, WorkQueue
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec

KEYS = st.sampled_from("abcd")


@given(st.lists(st.one_of(st.tuples(KEYS, st.sets(st.integers(1, 4))), st.none())))
def test_queue_yields_lowest_id_first_with_all_slots(story):
    queue, naive = WorkQueue(), {}
    for item in story:
        if item is not None:
            queue.put(item[0], frozenset(item[1]))
            naive.setdefault(item[0], set()).update(item[1])
        elif naive:
            key = min(naive)
            assert next(iter(queue)) == (key, naive.pop(key))
    assert list(queue) == sorted(naive.items())
    assert list(queue) == []


@given(st.lists(st.tuples(KEYS, st.integers(0, 2), st.none() | st.integers(1, 9))), st.integers(0, 9))
def test_timers_use_the_last_deadline_set(story, now):
    alarms, naive = Timers(), {}
    for key, place, at in story:
        if place == 0 and at is None:
            alarms.drop(key)
            naive = {one: when for one, when in naive.items() if one[0] != key}
            continue
        alarms.set(key, (1, place), at)
        naive[key, place] = at
    naive = {one: at for one, at in naive.items() if at is not None}
    assert [key in alarms for key in "abcd"] == [any(item[0] == key for item in naive) for key in "abcd"]
    assert alarms.next_deadline() == min(naive.values(), default=None)
    assert sorted(alarms.pop_due(now)) == sorted(one for one, at in naive.items() if at <= now)
    assert alarms.next_deadline() == min((at for at in naive.values() if at > now), default=None)


def test_unreached_services_are_not_revisited_in_each_plan(monkeypatch):
    """With 10,000 services, the leader must not scan all remaining ones for each 100 that it schedules."""
    looks = Counter()
    original = replicated.scale

    def counted(now, state, service, *rest):
        looks[service.id] += 1
        return original(now, state, service, *rest)

    monkeypatch.setattr(replicated, "scale", counted)
    planner = reconcile.Planner(limit=2)
    stage = PlanHarness(make_node("a"), make_node("b"), planner=planner.plan)
    stage.put(
        *(Put(Service(id=f"s{n}", name=f"s{n}", spec=spec(f"s{n}"), spec_version=1)) for n in range(50))
    )
    while stage.plan().wake_at == stage.now:
        pass
    assert [task.status.state for task in stage.tasks()] == 50 * [TaskState.ASSIGNED]
    assert max(looks.values()) <= 4


def test_eviction_is_retried_if_the_plan_is_not_committed():
    planner = reconcile.Planner()
    stage = PlanHarness(make_node("a", memory=4), planner=planner.plan)
    stage.create(spec("web", template={"Resources": {"Reservations": {"MemoryBytes": 3}}}))
    stage.run_agents()
    stage.put(Put(make_node("a", memory=2)))
    decided = planner.plan(stage.now, stage.state)
    assert any(" evicted: " in change.cause for change in decided.changes)
    assert planner.plan(stage.now, stage.state) == decided
