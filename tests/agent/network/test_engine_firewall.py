"""When the loss of the Engine's firewall rules is a node condition."""

import asyncio

import pytest

from swarmpy.agent.health import NodeHealth
from swarmpy.agent.network.engine_firewall import POLL_INTERVAL, EngineFirewallMonitor
from swarmpy.model.conditions import ENGINE_FIREWALL
from swarmpy.sim.runtime.loop import SimLoop
from tests.agent.stubs import FakeEngine, FakePathProber

EVENT_LOOP = SimLoop


@pytest.mark.parametrize(
    ("polls", "expected"),
    [
        ("ok gone gone ok", "--!-"),
        ("gone ok", "!-"),
        ("ok gone ok gone ok", "-----"),
        ("ok starting starting starting ok", "-----"),
        ("gone unknown starting ok", "!!!-"),
    ],
)
async def test_only_a_lasting_loss_is_reported(polls: str, expected: str) -> None:
    prober, engine, health = FakePathProber(), FakeEngine(), NodeHealth(lambda: None)
    task = asyncio.create_task(EngineFirewallMonitor(prober, engine, health).run())
    seen = ""
    for poll in polls.split():
        prober.lacks_rules = {"ok": False, "unknown": None}.get(poll, True)
        engine.is_starting = poll == "starting"
        await asyncio.sleep(POLL_INTERVAL if seen else 1)
        seen += "!" if health.condition(ENGINE_FIREWALL) else "-"
    task.cancel()
    await asyncio.wait([task])
    assert seen == expected
