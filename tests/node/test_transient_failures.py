"""What fails for a moment costs a node no place: a disk that cannot be read, a machine that has no thread left."""

from __future__ import annotations

import errno
import os
from typing import Any

import pytest

from swarmpy.model.errors import Unavailable
from swarmpy.node import record
from swarmpy.node.member import ClusterMember
from swarmpy.ports import Disk
from tests.node.test_broken_log import Site, says


class Unreadable:
    """The membership's file while the disk, or the table of open files, refuses it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.refuses, load = True, record.load

        def read(disk: Disk) -> record.MembershipRecord | None:
            if self.refuses:
                raise OSError(errno.ENFILE, os.strerror(errno.ENFILE))
            return load(disk)

        monkeypatch.setattr(record, "load", read)


def test_a_membership_that_cannot_be_read_for_a_moment_is_taken_up_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The node stayed out until its daemon was started once more."""
    context = Site()

    async def scenario() -> None:
        await context.serve(2)
        before, box = context.running(), context.box("m1")
        box.kill()
        disk = Unreadable(monkeypatch)
        box.start()
        await context.until(lambda: box.program_state.get("joined"))
        says(context.view("m1"), "cannot be read", "tried again")
        disk.refuses = False
        await context.until(lambda: context.node("m1").control)
        assert context.view("m1").state == "active"
        await context.serve(3, "2")
        assert before.items() <= context.running().items()

    context.run(scenario)


def test_a_manager_whose_membership_cannot_be_read_leaves_only_by_force(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was the only one, and "swarm leave" without --force removed all that there was of the cluster."""
    context = Site()

    async def scenario() -> None:
        box = context.box("m1")
        box.kill()
        disk = Unreadable(monkeypatch)
        box.start()
        await context.until(lambda: box.program_state.get("joined"))
        with pytest.raises(Unavailable, match="--force"):
            await context.stage.loop.spawn(box.process, context.node("m1").leave())
        assert [path for path in box.storage.live if path.startswith("raft/journal/")]
        await context.stage.loop.spawn(box.process, context.node("m1").leave(force=True))
        assert not box.storage.live
        disk.refuses = False
        assert context.view("m1").state == "inactive"

    context.run(scenario)


def test_a_role_that_cannot_be_taken_up_for_want_of_a_thread_is_tried_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Nothing looked at the role any more until the daemon was started once more."""
    context = Site(managers=1, workers=1)
    errors, take = [RuntimeError("can't start new thread")], ClusterMember._start_manager

    async def start(self: ClusterMember, **how: Any) -> None:
        if errors:
            raise errors.pop()
        await take(self, **how)

    async def scenario() -> None:
        monkeypatch.setattr(ClusterMember, "_start_manager", start)
        await context.set_role("w1", "manager")
        await context.until(lambda: context.node("w1").control)
        assert not errors
        assert not context.view("w1").error

    context.run(scenario)


def test_what_a_node_does_for_ever_begins_again_after_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    context = Site()
    errors, keep = [RuntimeError("can't start new thread")], ClusterMember._persist_managers

    async def fail(self: ClusterMember) -> None:
        if errors:
            raise errors.pop()
        await keep(self)

    async def scenario() -> None:
        box = context.box("m1")
        box.kill()
        monkeypatch.setattr(ClusterMember, "_persist_managers", fail)
        box.start()
        await context.until(lambda: not errors and context.view("m1").error)
        await context.until(lambda: not context.view("m1").error)
        assert "managers" in {task.get_name() for task in context.node("m1")._member._tasks}

    context.run(scenario)
