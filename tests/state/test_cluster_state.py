"""The immutable cluster state: apply, indexes and serialization."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.model import codec
from swarmpy.model.codec import CodecError
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Cluster, Node, Service, Task, TaskStatus, Vip
from swarmpy.sim.checkers.invariants import check
from swarmpy.state.changes import Batch, Delete, Put, RequestRecord
from swarmpy.state.cluster_state import ClusterState, apply
from swarmpy.state.request_cache import CHUNK_SIZE, MAX_REQUESTS
from swarmpy.state.serialization import MAGIC, MAX_CHUNK_OBJECTS, SnapshotChunk, load, save, split_chunks

IDS = st.sampled_from([f"id{number}" for number in range(6)])


@st.composite
def objects(draw):
    key = draw(IDS)
    kind = draw(st.sampled_from(["node", "service", "task", "task", "task", "cluster"]))
    if kind == "cluster":
        return Cluster(id="c", worker_token=key)
    if kind == "node":
        return Node(id=f"n-{key}")
    if kind == "service":
        # One name per ID, as admission guarantees.
        vips = tuple(Vip(item, "10.0.0.2/24") for item in draw(st.sets(st.sampled_from("xyz"), max_size=2)))
        name = f"{draw(st.sampled_from(['web', 'WEB', 'db']))}-{key}"
        return Service(id=f"s-{key}", spec="{}", name=name, vips=vips)
    # A task's service, slot and node are fixed; its node is set once.
    assigned = draw(st.booleans())
    state = draw(st.sampled_from([TaskState.ASSIGNED, TaskState.RUNNING, TaskState.FAILED])) if assigned else (
        draw(st.sampled_from([TaskState.NEW, TaskState.PENDING]))
    )  # fmt: skip
    return Task(
        id=f"t-{key}", service_id=f"s-{key[:2]}{int(key[2:]) // 2}", service_name="web", slot=1,
        node_id=f"n-{key}" if assigned else "", status=TaskStatus(state=state),
    )  # fmt: skip


CHANGES = st.lists(st.one_of(
    st.builds(Put, objects()),
    st.builds(lambda kind, key: Delete(kind, f"{kind[0]}-{key}"), st.sampled_from(["node", "service", "task"]), IDS),
), max_size=12)  # fmt: skip
BATCHES = st.lists(CHANGES, max_size=8)


def run(batches, state=None):
    state = state or ClusterState()
    for place, changes in enumerate(batches):
        batch = Batch(based_on=state.version, at=1000 + place, changes=tuple(changes))
        state, accepted = apply(state, batch, state.version + 2)
        assert accepted
    return state


@settings(max_examples=150, deadline=None)
@given(BATCHES)
def test_apply_is_deterministic_and_images_round_trip(batches):
    state = run(batches)
    assert save(run(batches)) == save(state)
    again = load(save(state))
    assert again == state
    assert save(again) == save(state)


@settings(max_examples=150, deadline=None)
@given(BATCHES, CHANGES)
def test_indexes_match_rebuild_and_old_states_are_unchanged(batches, more):
    state = run(batches)
    image = save(state)
    after = run([more], state)
    assert save(state) == image
    for item in (state, after):
        assert [violation for violation in check(item) if violation.name == "indexes"] == []
        fresh = load(save(item))
        assert item.indexes == fresh.indexes


@settings(max_examples=100, deadline=None)
@given(BATCHES, CHANGES)
def test_draft_differs_from_commit_only_in_version(batches, more):
    state = run(batches)
    draft = state.with_changes(more, at=5000)
    assert draft.version == state.version
    committed = state.with_changes(more, state.version + 1, 5000)
    assert set(draft.tasks.rows) == set(committed.tasks.rows)
    assert list(draft.services) == list(committed.services)


def test_batch_for_another_version_is_rejected():
    state = run([[Put(Node(id="n"))]])
    stale = Batch(based_on=state.version - 1, at=9999, changes=(Delete("node", "n"),))
    assert apply(state, stale, 50) == (state, False)


def test_versions_and_times():
    state = run([[Put(Node(id="n"))], [Put(Node(id="n", manager_address="a:1"))]])
    node = state.nodes["n"]
    assert (node.version, node.created_at, node.updated_at) == (4, 1000, 1001)
    back = Batch(based_on=state.version, at=5, changes=(Put(Node(id="m")),))
    after, _ = apply(state, back, 9)
    assert after.at == 1001


def test_unchanged_data_is_shared():
    first = Task(id="a", service_id="s", service_name="web", node_id="n")
    other = Task(id="b", service_id="r", service_name="db", node_id="m")
    state = run([[Put(first), Put(other)]])
    after = run([[Put(first)]], state)
    assert after.task_map_of("r") is state.task_map_of("r")
    assert after.task_map_of("s") is not state.task_map_of("s")
    assert after.task_map_on("m") is state.task_map_on("m")
    assert after.nodes is state.nodes


def test_names_ignore_case_and_are_free_after_removal():
    state = run([[Put(Service(id="s", name="Web", spec="{}"))]])
    assert state.service_named("wEB").id == "s"
    assert run([[Delete("service", "s")]], state).service_named("web") is None
    renamed = run([[Put(Service(id="s", name="shop", spec="{}"))]], state)
    assert renamed.service_named("web") is None
    taken = run([[Delete("service", "s"), Put(Service(id="t", name="web", spec="{}"))]], state)
    assert taken.service_named("web").id == "t"


@pytest.mark.parametrize("each", [1, 7, 1000])
def test_request_cache_is_bounded(each):
    state = loaded = ClusterState()
    for start in range(0, MAX_REQUESTS + 2 * CHUNK_SIZE, each):
        requests = tuple(RequestRecord(f"r{number}", "x", 1) for number in range(start, start + each))
        batch = Batch(based_on=state.version, at=1, changes=(), requests=requests)
        state, _ = apply(state, batch, state.version + 1)
        loaded, _ = apply(load(save(loaded)) if start % 900 < each else loaded, batch, loaded.version + 1)
    assert MAX_REQUESTS <= len(state.requests) <= MAX_REQUESTS + CHUNK_SIZE
    last = start + each - 1
    assert state.requests.get(f"r{last}")
    assert state.requests.get(f"r{last - MAX_REQUESTS + 1}")
    assert state.requests.get("r0") is None
    assert loaded.requests == state.requests, "a restored state must have the same requests"


def test_iteration_is_by_id():
    state = run([[Put(Node(id="b")), Put(Node(id="a"))]])
    assert [node.id for node in state.nodes] == ["a", "b"]
    assert "a" in state.nodes
    assert len(state.nodes) == 2
    assert state.object("node", "a") == state.nodes["a"]
    assert state.object("cluster", "c") is None


def test_invalid_image_error_includes_path():
    with pytest.raises(CodecError, match="SnapshotChunk"):
        load(b"\x81\xa7version\xa1x")


def test_image_chunks_are_bounded():
    """A codec call blocks the whole process, so each handles a limited number of objects."""
    puts = [
        Put(Task(id=f"t{number:04}", service_id="s", service_name="web"))
        for number in range(2 * MAX_CHUNK_OBJECTS + 1)
    ]
    state = run([[Put(Cluster(id="c")), *puts]])
    image = save(state)
    parts = [codec.decode(SnapshotChunk, piece) for piece in split_chunks(memoryview(image))]
    assert [len(part.tasks) for part in parts] == [0, MAX_CHUNK_OBJECTS, MAX_CHUNK_OBJECTS, 1]
    assert load(image) == state


def test_legacy_unchunked_image_loads():
    state = run([[Put(Cluster(id="c")), Put(Node(id="n")), Put(Service(id="s", name="web", spec="{}"))]])
    whole = SnapshotChunk(version=state.version, at=state.at, cluster=state.cluster, nodes=tuple(state.nodes),
                      services=tuple(state.services))  # fmt: skip
    assert load(codec.encode(whole)) == state


def test_truncated_image_is_rejected():
    image = bytes(save(run([[Put(Cluster(id="c")), Put(Node(id="n"))]])))
    ends = [at for at in range(len(image)) if not raises(image[:at])]
    first = len(MAGIC) + 4 + int.from_bytes(image[4:8], "big")
    assert ends == [first], "only truncation at a chunk boundary loads; storage must check the length"


def raises(image: bytes) -> bool:
    try:
        load(image)
    except CodecError:
        return True
    return False
