"""Incrementally maintained slot, update and pending indexes must equal ones rebuilt from scratch."""

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task, TaskStatus
from swarmpy.plan.allocator.attachments import NetworkSummary
from swarmpy.plan.orchestrator.modes.replicated import slots_to_remove
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.orchestrator.update_index import UpdateIndex, build_update_index
from swarmpy.plan.scheduler.pending import PendingTasks
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState
from tests.plan.harness import make_node, spec

NODES = ("node-a", "node-b", "node-c")
STATES = (
    TaskState.NEW, TaskState.PENDING, TaskState.ASSIGNED, TaskState.RUNNING, TaskState.FAILED, TaskState.SHUTDOWN,
)  # fmt: skip
DESIRED = (TaskState.READY, TaskState.RUNNING, TaskState.RUNNING, TaskState.SHUTDOWN, TaskState.REMOVE)


@st.composite
def tasks(draw, number=0):
    """Generate one of 20 tasks, spread over five slots."""
    number = draw(st.integers(0, 19))
    state = draw(st.sampled_from(STATES))
    return Task(
        id=f"t{number:02}", service_id="s", service_name="web", slot=1 + number % 5,
        node_id=draw(st.sampled_from(NODES)) if state >= TaskState.ASSIGNED else "",
        template=f'{{"ContainerSpec":{{"Image":"app:{1 + number % 2}"}}}}', spec_version=number % 2,
        desired=draw(st.sampled_from(DESIRED)), status=TaskStatus(state=state), state_since=draw(st.integers(1, 3)),
        created_at=1 + number, replaces=draw(st.sampled_from(["", "t00"])),
    )  # fmt: skip


CHANGE_SEQUENCES = st.lists(st.one_of(
    st.builds(Put, tasks()), st.builds(lambda number: Delete("task", f"t{number:02}"), st.integers(0, 19)),
), max_size=60)  # fmt: skip


def replay(story):
    """Produce the cluster state after each change, with the affected tasks before and after."""
    service = Service(id="s", name="web", spec=spec("web", 3, image="app:1"), spec_version=0)
    state = ClusterState().with_changes(
        [Put(make_node(name.removeprefix("node-"))) for name in NODES] + [Put(service)], 1, 1
    )
    for change in story:
        before = state
        state = state.with_changes([change], state.version + 1)
        yield state, (before.tasks.get(change.key[1]), state.tasks.get(change.key[1]))


def rebuild_index(state, usable):
    slot_index = SlotIndex(usable)
    slot_index.apply([(None, task) for task in state.tasks])
    return slot_index


def index_contents(slot_index):
    return {
        name: getattr(slot_index, name)
        for name in ("slots", "filled", "vacant", "broken", "preparing", "unwanted", "failed", "versions")
    }


@settings(max_examples=200, deadline=None)
@given(CHANGE_SEQUENCES, st.sets(st.sampled_from(NODES)), st.integers(0, 60))
def test_incremental_index_equals_rebuilt_index(story, usable, begin):
    slot_index, survey = SlotIndex(usable), UpdateIndex()
    for number, (state, pair) in enumerate(replay(story)):
        places = slot_index.apply([pair])
        assert set(places) == {task.slot for task in pair if task is not None}
        fresh = rebuild_index(state, usable)
        assert index_contents(slot_index) == index_contents(fresh)
        service = state.services["s"]
        assert [slot for _, slot in sorted(slot_index.slots.items()) if slot.tasks] == service_slots(
            state, service
        )
        free = [next(item.free_slots()) for item in (slot_index, fresh)]
        assert free[0] == free[1] == next(place for place in range(1, 99) if place not in slot_index.filled)
        # Built lazily on first use, and maintained from then on.
        if number == begin:
            slot_index.update_pending = set(slot_index.slots)
        if number >= begin:
            assert vars(slot_index.locations()) == vars(fresh.locations())
            survey.refresh(
                state, service, ((place, slot_index.slots.get(place)) for place in slot_index.update_pending)
            )
            slot_index.update_pending.clear()
            assert survey == build_update_index(state, service, service_slots(state, service))


@settings(max_examples=200, deadline=None)
@given(CHANGE_SEQUENCES, st.integers(0, 6))
def test_slots_are_removed_in_swarm_order(story, count):
    slot_index = SlotIndex(set(NODES))
    for _, pair in replay(story):
        slot_index.apply([pair])
    # Reference ranking: count the healthier replicas on each slot's node.
    slots = [slot_index.slots[place] for place in slot_index.filled]
    runs = {
        slot.slot_key: any(task.status.state == TaskState.RUNNING for task in slot.live) for slot in slots
    }
    copies, ranked = {}, []
    for health, slot in enumerate(sorted(slots, key=lambda slot: (not runs[slot.slot_key], slot.slot_key))):
        home = slot.live[0].node_id if len(slot.live) == 1 else ""
        if home:
            copies[home] = copies.get(home, 0) + 1
        ranked.append((copies[home] if home else len(slots) + 1, health, slot.slot_key))
    ranked.sort()
    assert slots_to_remove(slot_index, count) == [
        place for _, _, place in ranked[max(0, len(ranked) - count) :]
    ]


@settings(max_examples=100, deadline=None)
@given(CHANGE_SEQUENCES)
def test_pending_tasks_are_the_unassigned_ones(story):
    waiting = PendingTasks(NetworkSummary())
    for state, pair in replay(story):
        waiting.apply([pair])
        fresh = PendingTasks(NetworkSummary(), state.unassigned_tasks())
        assert {group: crowd.tasks for group, crowd in waiting.task_groups.items()} == {
            group: crowd.tasks for group, crowd in fresh.task_groups.items()
        }
        assert {group: crowd.priority() for group, crowd in waiting.task_groups.items()} == {
            group: crowd.priority() for group, crowd in fresh.task_groups.items()
        }
        assert (waiting.by_fit_key, waiting.preassigned) == (fresh.by_fit_key, fresh.preassigned)
        assert set(map(tuple, waiting.unallocated.queues())) == set(map(tuple, fresh.unallocated.queues()))
        assert waiting.group_queues.untried.members == waiting.task_groups.keys()


def test_slot_is_broken_while_its_node_is_down():
    usable = {"node-a"}
    slot_index = SlotIndex(usable)
    task = Task(id="t", service_id="s", service_name="web", slot=1, node_id="node-a",
                status=TaskStatus(state=TaskState.RUNNING))  # fmt: skip
    slot_index.apply([(None, task)])
    assert slot_index.broken == set()
    usable.clear()
    slot_index.dirty.clear()
    slot_index.recheck(1)
    assert slot_index.broken == slot_index.dirty == {1}
    slot_index.apply([(task, replace(task, desired=TaskState.SHUTDOWN))])
    assert slot_index.broken == set()
