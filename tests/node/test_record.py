"""What a node remembers of its membership, changed by several of its parts at once."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.node import record
from swarmpy.node.raft_member import Seat
from swarmpy.node.record import LOG_FOLDERS, Record, Remembered
from swarmpy.ports import Body, WireError

MANAGERS = (("n2", "10.0.0.2:2377"),)


@pytest.fixture
def kept(tmp_path: Path) -> Remembered:
    first = Record(node_id="n1", cluster_id="c", listen="10.0.0.1:2377", advertise="10.0.0.1:2377")
    return Remembered(FileDisk(tmp_path), first)


async def test_changes_at_once_undo_none_of_each_other(kept: Remembered) -> None:
    """A seat that was given up, and written down as not given up, would be taken with forgotten votes."""
    given_up = asyncio.create_task(kept.change(seat=1, logged=False))
    await asyncio.sleep(0)
    kept.hear(managers=MANAGERS)
    await asyncio.gather(given_up, kept.change(), kept.change(listen="10.0.0.9:2377"))
    assert (kept.now.seat, kept.now.managers, kept.now.listen) == (1, MANAGERS, "10.0.0.9:2377")
    assert record.load(kept.disk) == kept.now


async def test_what_cannot_be_written_is_not_so(kept: Remembered, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError("no room")

    monkeypatch.setattr(FileDisk, "replace", fail)
    with pytest.raises(OSError, match="no room"):
        await kept.change(seat=1)
    assert kept.now.seat == 0


@pytest.mark.parametrize("fails", ["unlink", "replace"])
async def test_a_seat_is_given_up_whole_or_again(
    kept: Remembered, monkeypatch: pytest.MonkeyPatch, fails: str
) -> None:
    """A file of it that stayed, and was taken for another seat's, would keep this node from every promotion."""
    for folder in LOG_FOLDERS:
        kept.disk.mkdir(folder)
        kept.disk.replace(f"{folder}/1.log", b"promises")
    await kept.change(logged=True)
    seat = Seat(kept, lambda: "10.0.0.1:2377", _nobody)

    def fail(*_: object) -> None:
        raise OSError("the disk does not answer")

    with monkeypatch.context() as patched:
        patched.setattr(FileDisk, fails, fail)
        with pytest.raises(OSError, match="does not answer"):
            await seat.give_up()
    assert kept.now.logged, "the next life would not do it again"
    await seat.give_up()
    assert not kept.disk.list(LOG_FOLDERS[0])
    assert record.load(kept.disk) == kept.now
    assert (kept.now.seat, kept.now.logged) == (1, False)


async def _nobody(_: Body) -> Body:
    raise WireError("there is no leader")
