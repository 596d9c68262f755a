"""`PersistentMap` checked against plain dicts, and `changed_ids` against a full comparison."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.model.objects import Node
from swarmpy.state import persistent_map, table
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.persistent_map import PersistentMap, begin_edit, finish_edit
from swarmpy.state.table import Table, changed_ids

KEYS = st.sampled_from([f"k{number}" for number in range(40)])
EDITS = st.lists(
    st.tuples(st.sampled_from(["set", "set", "pop", "read"]), KEYS, st.integers(0, 9)), max_size=8
)


@pytest.fixture(autouse=True, scope="module")
def small_ones_are_large():
    """Lower the size threshold, so that small maps use structural sharing."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(persistent_map, "MIN_SHARED_SIZE", 6)
        patch.setattr(persistent_map, "COMPACTION_RATIO", 2)
        yield


@settings(max_examples=400, deadline=None)
@given(st.dictionaries(KEYS, st.integers(0, 9), max_size=40), st.lists(EDITS, max_size=10))
def test_map_matches_dict_and_old_versions_are_unchanged(first, edits):
    shared, plain, history = dict(first), dict(first), []
    for moves in edits:
        history.append((shared, dict(plain)))
        edit = begin_edit(shared)
        for what, key, value in moves:
            if what == "set":
                edit[key] = plain[key] = value
            elif what == "pop":
                assert edit.pop(key, None) == plain.pop(key, None)
            else:
                list(shared.values())  # forces a merge, which must not be observable
            assert (edit.get(key), key in edit) == (plain.get(key), key in plain)
        shared = finish_edit(edit)
        for key in (f"k{number}" for number in range(40)):
            assert (shared.get(key), key in shared) == (plain.get(key), key in plain)
            assert shared.get(key, -1) == plain.get(key, -1)
        assert len(shared) == len(plain)
        assert bool(shared) == bool(plain)
    assert shared == plain
    assert dict(shared.items()) == plain
    assert sorted(shared) == sorted(shared.keys()) == sorted(plain)
    for old, then in history:
        assert old == then


def test_small_edit_does_not_copy_large_map():
    big = {f"n{number}": number for number in range(100)}
    edit = begin_edit(big)
    edit["more"] = 1
    after = finish_edit(edit)
    assert isinstance(after, PersistentMap)
    assert after.layers() == (big, {"more": 1})
    assert after["more"] == 1
    with pytest.raises(KeyError):
        after["none"]
    edit = begin_edit(after)
    edit.pop("n1")
    with pytest.raises(KeyError):
        finish_edit(edit)["n1"]


NAMES = st.sampled_from([f"n{number}" for number in range(12)])
CHANGES = st.lists(st.one_of(
    st.builds(lambda key: Put(Node(id=key)), NAMES), st.builds(lambda key: Delete("node", key), NAMES),
), max_size=3)  # fmt: skip


@settings(max_examples=300, deadline=None)
@given(st.lists(st.tuples(st.integers(0, 50), CHANGES), min_size=1, max_size=50), st.data())
def test_changed_ids_includes_every_difference(story, data):
    """Histories branch: a planner's drafts differ from what is committed."""
    states = [ClusterState()]
    for back, changes in story:
        states.append(states[max(0, len(states) - 1 - back)].with_changes(changes, at=len(states)))
    for _ in range(5):
        old, new = (data.draw(st.sampled_from(states)).nodes for _ in range(2))
        said = changed_ids(old, new)
        assert {key for key in {*old.rows, *new.rows} if old.rows.get(key) is not new.rows.get(key)} <= said
        touched = {change.key[1] for _, changes in story for change in changes}
        assert said <= touched


def test_related_tables_are_diffed_without_a_scan():
    before = ClusterState().with_changes([Put(Node(id=f"n{number}")) for number in range(50)])
    draft = before.with_changes([Put(Node(id="n1"))]).with_changes([Delete("node", "n2")])
    after = before.with_changes([Put(Node(id="n3"))])
    assert changed_ids(draft.nodes, after.nodes) == {"n1", "n2", "n3"}
    assert changed_ids(after.nodes, after.nodes) == set()


def test_unrelated_tables_are_scanned():
    before = ClusterState().with_changes([Put(Node(id=f"n{number}")) for number in range(5)]).nodes
    assert changed_ids(before, Table(dict(before.rows))) == set()
    assert changed_ids(before, Table({**before.rows, "n1": Node(id="n1")})) == {"n1"}
    assert changed_ids(Table(), before) == set(before.rows)
    later = before
    for _ in range(table.MAX_HISTORY + 1):
        later = later.with_rows(later.rows, ["n0"])
    assert changed_ids(before, later) == set()
