"""The cluster's events: what following them says when it cannot."""

from __future__ import annotations

import asyncio
from typing import cast

import pytest

from swarmpy.api.resources import events
from swarmpy.model.errors import Unavailable
from swarmpy.ports import ControlPlane


class Leaderless:
    """A manager that knows of nobody who leads."""

    def __init__(self) -> None:
        self.asked, self.enough = 0, asyncio.Event()

    async def read_state(self) -> None:
        self.asked += 1
        if self.asked == 20:
            self.enough.set()
        raise Unavailable("nobody leads" if self.asked < 10 else "the disk is full")


async def test_a_reason_to_wait_is_said_once(caplog: pytest.LogCaptureFixture, monkeypatch) -> None:
    """A manager without room for its log wrote it there each second."""
    monkeypatch.setattr(events, "RETRY_INTERVAL", 0)
    caplog.set_level("INFO", "swarmpy.api")
    hub, control = events.EventHub(), Leaderless()
    hub.watch(cast("ControlPlane", control))
    await control.enough.wait()
    await hub.close()
    assert [record.message for record in caplog.records] == [
        "cluster events wait: nobody leads",
        "cluster events wait: the disk is full",
    ]
