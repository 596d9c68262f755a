"""The manager's store and unreadable Raft entries."""

from typing import Any

import pytest

from swarmpy.manager.store import Store
from swarmpy.model.codec import CodecError
from swarmpy.model.objects import Task
from swarmpy.ports import UnreadableEntryError
from swarmpy.state.changes import Batch, Put


def batch(**fields: Any) -> Batch:
    return Batch(based_on=0, at=1, changes=(Put(Task(id="t", service_id="s", service_name="web", **fields)),))


def test_unreadable_entry_is_not_skipped() -> None:
    """A manager that skipped it could later lead with a different state and lose acknowledged writes."""
    store = Store()
    with pytest.raises(UnreadableEntryError, match="upgrade this node"):
        store.apply(1, b"\x93\x01\x02\x03")
    assert store.apply(1, Store().encode_entry(batch()))
    assert "t" in store.state.tasks


def test_undecodable_batch_is_never_proposed() -> None:
    with pytest.raises(CodecError):
        Store().encode_entry(batch(slot="one"))
