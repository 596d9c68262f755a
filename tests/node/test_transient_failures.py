"""A node recovers from transient failures, such as an unreadable disk or thread exhaustion."""

import errno
import os
from typing import Any

import pytest

from swarmpy.model.errors import Unavailable
from swarmpy.node import record
from swarmpy.node.member import ClusterMember
from swarmpy.ports import Disk
from tests.node.cluster_harness import ClusterHarness, assert_error


class Unreadable:
    """Makes reading the membership record fail, as on a disk error or descriptor exhaustion."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.refuses, load = True, record.load

        def read(disk: Disk) -> record.MembershipRecord | None:
            if self.refuses:
                raise OSError(errno.ENFILE, os.strerror(errno.ENFILE))
            return load(disk)

        monkeypatch.setattr(record, "load", read)


def test_unreadable_record_is_retried(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Recovery must not need another daemon restart."""
    context = ClusterHarness()

    async def scenario() -> None:
        await context.serve(2)
        before, box = context.running(), context.box("m1")
        box.kill()
        disk = Unreadable(monkeypatch)
        box.start()
        await context.until(lambda: box.program_state.get("joined"))
        assert_error(context.view("m1"), "cannot read", "retrying")
        disk.refuses = False
        await context.until(lambda: context.node("m1").control)
        assert context.view("m1").state == "active"
        await context.serve(3, "2")
        assert before.items() <= context.running().items()

    context.run(scenario)


def test_manager_with_unreadable_record_needs_force_to_leave(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It may be the only manager, in which case leaving erases the whole cluster."""
    context = ClusterHarness()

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


def test_role_change_is_retried_after_thread_exhaustion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Recovery must not need a daemon restart."""
    context = ClusterHarness(managers=1, workers=1)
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


def test_failed_background_task_is_restarted(monkeypatch: pytest.MonkeyPatch) -> None:
    context = ClusterHarness()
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
