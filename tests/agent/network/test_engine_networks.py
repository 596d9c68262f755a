"""Creation and pruning of Engine networks."""

from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from swarmpy.agent.network.engine_networks import EngineNetworks, remove_engine_networks
from swarmpy.plan.agent.network.endpoints import Connection, LocalNetwork
from swarmpy.ports import EngineError, EngineUnavailableError
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.sim.runtime.trace import Trace

Scenario = Callable[[Dockerd, SimEngine, EngineNetworks, dict[str, LocalNetwork]], Coroutine[Any, Any, Any]]


def run_scenario(scenario: Scenario) -> Any:
    loop = SimLoop()
    daemon = Dockerd(loop, "w1", "seed", SimClock(loop.time), Trace(loop.time))
    daemon.images.add("web:1")
    engine, local_networks = SimEngine(daemon), {"new": LocalNetwork("red"), "other": LocalNetwork("blue")}
    networks = EngineNetworks(engine, lambda: local_networks)
    networks.set_used(())
    return loop.run(scenario(daemon, engine, networks, local_networks))


def config(network: str) -> dict[str, Any]:
    return {"Image": "web:1", "NetworkingConfig": {"EndpointsConfig": {network: {"DriverOpts": {}}}}}


def test_name_is_reusable_after_network_removal() -> None:
    """A leftover Engine network would block containers on the next network of the same name."""

    async def scenario(
        daemon: Dockerd, engine: SimEngine, networks: EngineNetworks, local_networks: Any
    ) -> None:
        await engine.ensure_network("red", "old")
        await networks.ensure(Connection("red", "new", {}))
        assert daemon.networks == {"red": "new"}

    run_scenario(scenario)


def test_new_network_waits_while_old_one_is_in_use() -> None:
    async def scenario(
        daemon: Dockerd, engine: SimEngine, networks: EngineNetworks, local_networks: Any
    ) -> None:
        await engine.ensure_network("red", "old")
        old = await engine.create("c", config("red"))
        await engine.start(old)
        with pytest.raises(EngineUnavailableError, match="active endpoints"):
            await networks.ensure(Connection("red", "new", {}))
        await engine.stop(old, 1.0)
        await networks.ensure(Connection("red", "new", {}))
        assert daemon.networks == {"red": "new"}

    run_scenario(scenario)


def test_container_waits_for_removed_network_of_same_name() -> None:
    async def scenario(
        daemon: Dockerd, engine: SimEngine, networks: EngineNetworks, local_networks: Any
    ) -> None:
        await engine.ensure_network("red", "other")
        await engine.start(await engine.create("c", config("red")))
        with pytest.raises(EngineError) as refused:
            await networks.ensure(Connection("red", "new", {}))
        assert isinstance(refused.value, EngineUnavailableError)
        assert daemon.networks == {"red": "other"}

    run_scenario(scenario)


def test_prune_removes_only_unneeded_networks() -> None:
    async def scenario(
        daemon: Dockerd, engine: SimEngine, networks: EngineNetworks, local_networks: Any
    ) -> None:
        for name, key in (("red", "new"), ("green", "gone"), ("grey", "coming")):
            await engine.ensure_network(name, key)
        used = await engine.create("c", config("green"))
        await engine.start(used)
        networks.stale = True
        await networks.prune({"coming"})
        assert networks.stale
        assert sorted(daemon.networks) == ["green", "grey", "red"]
        await engine.stop(used, 1.0)
        await networks.prune(())
        assert not networks.stale
        assert daemon.networks == {"red": "new"}

    run_scenario(scenario)


def test_network_in_use_does_not_block_pruning_others() -> None:
    """Pruning must continue after a removal fails."""

    async def scenario(
        daemon: Dockerd, engine: SimEngine, networks: EngineNetworks, local_networks: Any
    ) -> None:
        for name in ("a", "b", "c"):
            await engine.ensure_network(name, f"old {name}")
        await engine.start(await engine.create("c", config("b")))
        await networks.prune(())
        assert networks.stale
        assert list(daemon.networks) == ["b"]
        await engine.ensure_network("c", "old c")
        await remove_engine_networks(engine)
        assert list(daemon.networks) == ["b"]

    run_scenario(scenario)


def test_prune_keeps_networks_of_standalone_containers() -> None:
    """The Engine allows removing the network of a stopped container, which then cannot start again."""

    async def scenario(
        daemon: Dockerd, engine: SimEngine, networks: EngineNetworks, local_networks: Any
    ) -> None:
        await engine.ensure_network("a", "old a")
        await engine.ensure_network("b", "old b")
        networks.stale, networks.used = True, None
        await networks.prune(())
        assert sorted(daemon.networks) == ["a", "b"], "nobody knows yet who is there"
        assert networks.stale
        networks.used = {"a"}
        await networks.prune(())
        assert list(daemon.networks) == ["a"]

    run_scenario(scenario)


def test_private_network_lasts_as_long_as_its_task() -> None:
    async def scenario(
        daemon: Dockerd, engine: SimEngine, networks: EngineNetworks, local_networks: Any
    ) -> None:
        await engine.ensure_network("red+earlier", "new")
        await networks.ensure(Connection("red+t1", "new", {}))
        networks.set_active_tasks({"earlier", "t1"})
        assert not networks.stale
        for active, kept in (({"earlier"}, ["red", "red+earlier"]), (set(), ["red"])):
            networks.set_active_tasks(active)
            assert networks.stale
            await networks.prune(())
            assert sorted(daemon.networks) == kept

    run_scenario(scenario)
