"""The world on a manager, and entries that nobody could read."""

from __future__ import annotations

from typing import Any

import pytest

from swarmpy.manager.store import Store
from swarmpy.model.codec import CodecError
from swarmpy.model.objects import Task
from swarmpy.ports import UnreadableEntryError
from swarmpy.state.changes import Batch, Put


def batch(**fields: Any) -> Batch:
    return Batch(based_on=0, at=1, changes=(Put(Task(id="t", service_id="s", service_name="web", **fields)),))


def test_an_entry_of_another_version_is_not_left_out() -> None:
    """A manager that went on without it led with another state later, and lost acknowledged writes."""
    store = Store()
    with pytest.raises(UnreadableEntryError, match="install that one here, too"):
        store.apply(1, b"\x93\x01\x02\x03")
    assert store.apply(1, Store().encode_entry(batch()))
    assert "t" in store.state.tasks


def test_what_could_not_be_read_again_is_never_proposed() -> None:
    with pytest.raises(CodecError):
        Store().encode_entry(batch(slot="one"))
