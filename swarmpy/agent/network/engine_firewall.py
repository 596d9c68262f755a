"""Reports the loss of the Engine's firewall rules as a node condition.

The rules are not restored: whatever erased them also erased the operator's restrictions in `DOCKER-USER`.
"""

import asyncio

from swarmpy.agent.health import NodeHealth
from swarmpy.model.conditions import ENGINE_FIREWALL, Condition
from swarmpy.plan.network.diagnostics import engine_firewall_condition
from swarmpy.ports import Engine, EngineError
from swarmpy.ports.network import PathProber
from swarmpy.streams.timers import coalesced

POLL_INTERVAL = 5.0
"""Seconds between polls. Unless the host's network has changed, a poll only reads two empty sockets."""
ENGINE_TIMEOUT = 3.0


async def confirm_loss(prober: PathProber, engine: Engine) -> Condition | None:
    """Return the condition if the Engine answers and lacks its rules. One that is starting replaces them."""
    try:
        async with asyncio.timeout(ENGINE_TIMEOUT):
            info = await engine.info()
    except EngineError, TimeoutError:
        return None
    if not await prober.lacks_engine_rules(fresh=True):
        return None
    return engine_firewall_condition(live_restore=bool(info.get("LiveRestoreEnabled")))


class EngineFirewallMonitor:
    """Maintains the condition ENGINE_FIREWALL."""

    def __init__(self, prober: PathProber, engine: Engine, health: NodeHealth) -> None:
        self._prober = prober
        self._engine = engine
        self._health = health

    async def run(self) -> None:
        """Poll until cancelled. A loss takes two polls, since the Engine repairs what firewalld erases."""
        was_missing: bool | None = True  # a restarted daemon reports a lasting loss at once
        while True:
            is_missing = await self._prober.lacks_engine_rules(fresh=False)
            if is_missing is False:
                self._health.clear(ENGINE_FIREWALL)
            elif is_missing and was_missing:
                condition = await confirm_loss(self._prober, self._engine)
                if condition:
                    self._health.report(condition)
            was_missing = is_missing
            await asyncio.sleep(coalesced(POLL_INTERVAL))
