"""Changing the heartbeat period while nodes have open sessions."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from swarmpy.agent.session import Session
from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.model import messages as m
from swarmpy.model.commands import UpdateCluster
from swarmpy.model.specs import SECOND
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.scripted import run_scenario


@pytest.mark.parametrize("older", [False, True], ids=["agents-of-today", "older-agents"])
def test_period_change_reaches_sessions_without_marking_nodes_down(
    monkeypatch: pytest.MonkeyPatch, older: bool
) -> None:
    """Regression: sessions kept their initial period, so detection took 24 s after a 60 s period was
    reverted. Older agents still keep their initial period, and their timeout is based on it.
    """
    hear, take, beats = Dispatcher._handle_message, Session._handle, list[Dispatcher]()

    async def count(dispatcher: Dispatcher, session, message: m.AgentMessage | None) -> None:
        if isinstance(message, m.Heartbeat):
            beats.append(dispatcher)
            message = m.Heartbeat(seq=message.seq) if older else message
        await hear(dispatcher, session, message)

    def overhear(session: Session, message: m.LeaderMessage) -> bool:
        return take(
            session,
            replace(message, heartbeat_seconds=0) if isinstance(message, m.ClusterUpdate) else message,
        )

    monkeypatch.setattr(Dispatcher, "_handle_message", count)
    if older:
        monkeypatch.setattr(Session, "_handle", overhear)

    async def scene(cluster: ClusterScenario) -> None:
        await asyncio.sleep(10)
        leader, before = beats[-1], list(cluster.latest_state().nodes)
        for period in (60, 5, 2):
            known = leader._state().cluster
            assert known is not None
            spec = json.loads(known.spec) | {"Dispatcher": {"HeartbeatPeriod": period * SECOND}}
            await leader._submit(UpdateCluster(version=known.version, spec=json.dumps(spec)))
            await asyncio.sleep(1)
            kept = 5 if older else period
            assert {session.period for session in leader.sessions.values()} == {kept}
            beats.clear()
            await asyncio.sleep(kept)
            assert 4 <= len(beats) / len(before) <= 6
        assert list(cluster.latest_state().nodes) == before, "no node may be marked down, even briefly"

    run_scenario(scene)
