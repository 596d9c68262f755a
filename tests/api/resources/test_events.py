"""The event hub when cluster events are unavailable, or cannot be derived."""

import asyncio
from typing import cast

import pytest

from swarmpy.api.resources import events
from swarmpy.model.errors import Unavailable
from swarmpy.ports import ControlPlane
from tests.plan.harness import PlanHarness, spec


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


class Watched(PlanHarness):
    async def read_state(self):
        return self.state

    def watch(self, watcher):
        self.notify = lambda: watcher(None, self.state)
        return lambda: None


async def test_an_error_loses_only_the_events_of_its_entry(caplog, monkeypatch) -> None:
    def fail_once(*_states):
        monkeypatch.undo()
        raise KeyError

    monkeypatch.setattr(events, "diff_task_events", fail_once)
    hub, control = events.EventHub(), Watched()
    queue = hub.subscribe()
    hub.watch(control)
    await hub.wait_started()
    for name in ("first", "second"):
        control.create(spec(name=name))
        control.notify()
    event = await asyncio.wait_for(queue.get(), 30)
    await hub.close()
    assert event["Actor"]["Attributes"]["name"] == "second"
    assert "cannot publish cluster events" in caplog.text
