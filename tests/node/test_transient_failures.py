"""What fails for a moment costs a node no place: a disk that cannot be read, a machine that has no thread left."""

from __future__ import annotations

import errno
import os
from typing import Any

import pytest

from swarmpy.model.errors import Unavailable
from swarmpy.node import record
from swarmpy.node.member import Member
from swarmpy.ports import Disk
from tests.node.test_broken_log import Site, says


class Unreadable:
    """The membership's file while the disk, or the table of open files, refuses it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.refuses, load = True, record.load

        def read(disk: Disk) -> record.Record | None:
            if self.refuses:
                raise OSError(errno.ENFILE, os.strerror(errno.ENFILE))
            return load(disk)

        monkeypatch.setattr(record, "load", read)


def test_a_membership_that_cannot_be_read_for_a_moment_is_taken_up_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The node stayed out until its daemon was started once more."""
    site = Site()

    async def scenario() -> None:
        await site.serve(2)
        before, box = site.running(), site.box("m1")
        box.kill()
        disk = Unreadable(monkeypatch)
        box.start()
        await site.until(lambda: box.program_state.get("joined"))
        says(site.view("m1"), "cannot be read", "tried again")
        disk.refuses = False
        await site.until(lambda: site.node("m1").control)
        assert site.view("m1").state == "active"
        await site.serve(3, "2")
        assert before.items() <= site.running().items()

    site.run(scenario)


def test_a_manager_whose_membership_cannot_be_read_leaves_only_by_force(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was the only one, and "swarm leave" without --force removed all that there was of the cluster."""
    site = Site()

    async def scenario() -> None:
        box = site.box("m1")
        box.kill()
        disk = Unreadable(monkeypatch)
        box.start()
        await site.until(lambda: box.program_state.get("joined"))
        with pytest.raises(Unavailable, match="--force"):
            await site.stage.loop.spawn(box.process, site.node("m1").leave())
        assert [path for path in box.platter.live if path.startswith("raft/journal/")]
        await site.stage.loop.spawn(box.process, site.node("m1").leave(force=True))
        assert not box.platter.live
        disk.refuses = False
        assert site.view("m1").state == "inactive"

    site.run(scenario)


def test_a_role_that_cannot_be_taken_up_for_want_of_a_thread_is_tried_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Nothing looked at the role any more until the daemon was started once more."""
    site = Site(managers=1, workers=1)
    refusals, take = [RuntimeError("can't start new thread")], Member._start_manager

    async def start(self: Member, **how: Any) -> None:
        if refusals:
            raise refusals.pop()
        await take(self, **how)

    async def scenario() -> None:
        monkeypatch.setattr(Member, "_start_manager", start)
        await site.set_role("w1", "manager")
        await site.until(lambda: site.node("w1").control)
        assert not refusals
        assert not site.view("w1").error

    site.run(scenario)


def test_what_a_node_does_for_ever_begins_again_after_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site()
    refusals, keep = [RuntimeError("can't start new thread")], Member._keep_managers

    async def fail(self: Member) -> None:
        if refusals:
            raise refusals.pop()
        await keep(self)

    async def scenario() -> None:
        box = site.box("m1")
        box.kill()
        monkeypatch.setattr(Member, "_keep_managers", fail)
        box.start()
        await site.until(lambda: not refusals and site.view("m1").error)
        await site.until(lambda: not site.view("m1").error)
        assert "managers" in {task.get_name() for task in site.node("m1")._member._tasks}

    site.run(scenario)
