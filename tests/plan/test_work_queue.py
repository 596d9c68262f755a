"""What steps have yet to look at: in the order of a plan that begins anew, and each service but a few times."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.plan import reconcile
from swarmpy.plan.orchestrator.modes import replicated
from swarmpy.plan.work_queue import Alarms, Queue
from swarmpy.state.changes import Put
from tests.plan.harness import Stage, node, spec

KEYS = st.sampled_from("abcd")


@given(st.lists(st.one_of(st.tuples(KEYS, st.sets(st.integers(1, 4))), st.none())))
def test_a_queue_gives_the_lowest_first_with_all_its_places(story):
    queue, naive = Queue(), {}
    for one in story:
        if one is not None:
            queue.put(one[0], frozenset(one[1]))
            naive.setdefault(one[0], set()).update(one[1])
        elif naive:
            key = min(naive)
            assert next(iter(queue)) == (key, naive.pop(key))
    assert list(queue) == sorted(naive.items())
    assert list(queue) == []


@given(st.lists(st.tuples(KEYS, st.integers(0, 2), st.none() | st.integers(1, 9))), st.integers(0, 9))
def test_alarms_are_those_that_were_set_last(story, now):
    alarms, naive = Alarms(), {}
    for key, place, at in story:
        if place == 0 and at is None:
            alarms.drop(key)
            naive = {one: when for one, when in naive.items() if one[0] != key}
            continue
        alarms.set(key, (1, place), at)
        naive[key, place] = at
    naive = {one: at for one, at in naive.items() if at is not None}
    assert [key in alarms for key in "abcd"] == [any(one[0] == key for one in naive) for key in "abcd"]
    assert alarms.first() == min(naive.values(), default=None)
    assert sorted(alarms.due(now)) == sorted(one for one, at in naive.items() if at <= now)
    assert alarms.first() == min((at for at in naive.values() if at > now), default=None)


def test_services_that_a_plan_does_not_come_to_are_not_looked_at_each_time(monkeypatch):
    """With ten thousand of them the leader looked at all that were left for each hundred that it placed."""
    looks = Counter()
    original = replicated.of_service

    def counted(now, world, service, *rest):
        looks[service.id] += 1
        return original(now, world, service, *rest)

    monkeypatch.setattr(replicated, "of_service", counted)
    planner = reconcile.Planner(most=2)
    stage = Stage(node("a"), node("b"), planner=planner.plan)
    stage.put(
        *(Put(Service(id=f"s{n}", name=f"s{n}", spec=spec(f"s{n}"), spec_version=1)) for n in range(50))
    )
    while stage.plan().wake_at == stage.now:
        pass
    assert [task.status.state for task in stage.tasks()] == 50 * [TaskState.ASSIGNED]
    assert max(looks.values()) <= 4


def test_a_task_that_must_move_is_not_forgotten_when_nothing_came_of_the_plan():
    planner = reconcile.Planner()
    stage = Stage(node("a", memory=4), planner=planner.plan)
    stage.create(spec("web", template={"Resources": {"Reservations": {"MemoryBytes": 3}}}))
    stage.agents()
    stage.put(Put(node("a", memory=2)))
    decided = planner.plan(stage.now, stage.world)
    assert any("must move" in change.cause for change in decided.changes)
    assert planner.plan(stage.now, stage.world) == decided
