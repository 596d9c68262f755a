"""Counts what one change costs a simulated cluster: calls of swarmpy's own functions on each node, and bytes sent.

`python -m tests.node.change_cost` prints the counts, and the functions whose calls grow most with the cluster.
"""

import asyncio
import cProfile
import json
from collections import Counter, defaultdict
from dataclasses import dataclass, field

import pytest

import swarmpy
from swarmpy.model.commands import CreateService, UpdateService
from swarmpy.model.ids import derive_id
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.specs import SECOND
from swarmpy.sim.fakes.channel import pack
from swarmpy.sim.runtime.loop import _CURRENT
from swarmpy.sim.workloads.clients import service_spec
from tests.node.cluster_harness import ClusterHarness

PACKAGE = swarmpy.__file__.removesuffix("__init__.py")
LEADER, WORKER = "m1", "w1"
WINDOW = 20
"""Virtual seconds that are counted. The same time is counted without the change, and subtracted."""


@dataclass
class Cost:
    calls: dict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    """By node and function."""
    sent: int = 0

    def of(self, node: str) -> int:
        return self.calls[node].total()

    @property
    def send_passes(self) -> int:
        return self.calls[LEADER]["manager/dispatcher/table_cache.py:TableCache.networks_of"]


def _name(entry) -> str:
    """Return PATH:FUNCTION for a profile's entry, or "" if it is not swarmpy's."""
    file = getattr(entry.code, "co_filename", "")
    return f"{file.removeprefix(PACKAGE)}:{entry.code.co_qualname}" if file.startswith(PACKAGE) else ""


def _is_model(entry) -> bool:
    return _name(entry).startswith("model/")


async def _count(cluster: ClusterHarness, begin) -> Cost:
    cost, profiles, run = Cost(), defaultdict(lambda: cProfile.Profile(builtins=False)), asyncio.Handle._run

    def profiled(handle):
        process = handle._context.get(_CURRENT)
        if process is not None and process.name in (LEADER, WORKER):
            profiles[process.name].runcall(run, handle)
        else:
            run(handle)

    def unprofiled(name, *arguments, check=cluster.cluster._on_applied):
        """The simulator's checkers call swarmpy's functions too."""
        profiles[name].disable()
        check(name, *arguments)
        profiles[name].enable()

    def on_message(_source, _target, body):
        cost.sent += len(pack(body))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio.Handle, "_run", profiled)
        patch.setattr(cluster.cluster, "_on_applied", unprofiled)
        patch.setattr(cluster.stage.net, "on_message", on_message)
        await asyncio.gather(begin(), asyncio.sleep(WINDOW))
    for node, profile in profiles.items():
        for entry in profile.getstats():
            if _name(entry).startswith("sim/"):  # a fake's own use of the model is no work of a real node
                cost.calls[node].subtract(
                    {_name(call): call.callcount for call in entry.calls or () if _is_model(call)}
                )
            elif _name(entry):
                cost.calls[node][_name(entry)] += entry.callcount
    return cost


def _spec(name: str, replicas: int, mark: int, *, routed: bool, on_manager: bool = False) -> str:
    spec = json.loads(service_spec(name, replicas=replicas, mark=str(mark), image="web:1"))
    if routed:
        spec["Labels"][ROUTES_LABEL] = f"{name}.test,port=80,tls=off"
    spec["TaskTemplate"]["ForceUpdate"] = mark
    spec["UpdateConfig"] = {"Parallelism": max(1, replicas // 5), "Monitor": SECOND}
    if on_manager:
        spec["TaskTemplate"]["Placement"] = {"Constraints": ["node.role==manager"]}
    return json.dumps(spec)


def update_cost(*, nodes: int, replicas: int, other_sites: int = 0, routed: bool = True) -> Cost:
    """Return the cost of updating one service, a fifth at a time. A single replica runs on the leader."""
    cluster, costs = ClusterHarness(workers=nodes - 1), []
    cluster.cluster.settings = type(cluster.cluster.settings)()
    key, options = derive_id("sim service", "site"), {"routed": routed, "on_manager": replicas == 1}

    async def create():
        control = cluster.control(LEADER)
        specs = {derive_id("other", n): _spec(f"other{n}", 1, 1, routed=routed) for n in range(other_sites)}
        specs[key] = _spec("site", replicas, 1, **options)
        await asyncio.gather(*(control.submit(CreateService(id=one, spec=specs[one])) for one in specs))

    async def update():
        control = cluster.control(LEADER)
        version = (await control.read_state()).services[key].version
        await control.submit(
            UpdateService(service=key, version=version, spec=_spec("site", replicas, 2, **options))
        )

    async def scenario():
        await cluster.on(LEADER, create)
        await cluster.until(lambda: len(cluster.running()) == other_sites + replicas, 120)
        await asyncio.sleep(WINDOW)
        costs.append(await _count(cluster, lambda: asyncio.sleep(0)))
        before = cluster.running()
        costs.append(await _count(cluster, lambda: cluster.on(LEADER, update)))
        assert len(cluster.running().keys() - before.keys()) == replicas

    cluster.run(scenario)
    idle, busy = costs
    for node, calls in idle.calls.items():
        busy.calls[node].subtract(calls)
    busy.sent -= idle.sent
    return busy


def _compare(title: str, small: Cost, large: Cost) -> None:
    print(
        f"{title}: bytes {small.sent:,} -> {large.sent:,}; send passes {small.send_passes} -> {large.send_passes}"
    )
    for node in (LEADER, WORKER):
        print(f"  {node}: {small.of(node):,} -> {large.of(node):,} calls")
        for name, count in (large.calls[node] - small.calls[node]).most_common(25):
            print(f"    {count:>+8,} {name}")


if __name__ == "__main__":
    _compare("10 and 160 other sites", *(update_cost(nodes=3, replicas=1, other_sites=n) for n in (10, 160)))
    _compare("10 and 20 nodes", *(update_cost(nodes=n, replicas=n) for n in (10, 20)))
