"""Logging by the event hub while cluster events are unavailable."""

from __future__ import annotations

import asyncio
from typing import cast

import pytest

from swarmpy.api.resources import events
from swarmpy.model.errors import Unavailable
from swarmpy.ports import ControlPlane


class Leaderless:
    """A control plane without a leader."""

    def __init__(self) -> None:
        self.asked, self.enough = 0, asyncio.Event()

    async def read_state(self) -> None:
        self.asked += 1
        if self.asked == 20:
            self.enough.set()
        raise Unavailable("nobody leads" if self.asked < 10 else "the disk is full")


async def test_repeated_error_is_logged_once(caplog: pytest.LogCaptureFixture, monkeypatch) -> None:
    """A manager with a full disk must not log the same error every second."""
    monkeypatch.setattr(events, "RETRY_INTERVAL", 0)
    caplog.set_level("INFO", "swarmpy.api")
    hub, control = events.EventHub(), Leaderless()
    hub.watch(cast("ControlPlane", control))
    await control.enough.wait()
    await hub.close()
    assert [record.message for record in caplog.records] == [
        "cluster events unavailable, retrying: error=nobody leads",
        "cluster events unavailable, retrying: error=the disk is full",
    ]
