"""Figures and events in a simulated cluster that loses its leader, and a manager's copy."""

import asyncio

from swarmpy.features.history.agent import sampler
from swarmpy.features.history.feature import Charts
from swarmpy.features.history.plan import records
from swarmpy.model.streams.records import Event, Period, Span, Use
from tests.node.cluster_harness import ClusterHarness


def store_of(cluster, name):
    return next(one._store for one in cluster.node(name)._deps.features if isinstance(one, Charts))


def read(cluster, name, kind):
    found = store_of(cluster, name).read(Span(kind, 0, 1 << 62))
    return list(records.unpack(found, Event if kind == "events" else Period))


def test_nothing_is_lost_or_counted_twice_when_the_leader_dies(monkeypatch):
    monkeypatch.setattr(sampler, "host_use", lambda *_: Use())  # a simulated host reports none
    cluster = ClusterHarness(managers=3, workers=1)

    async def scenario():
        await cluster.serve(4)
        await asyncio.sleep(70)
        daemon = cluster.box("w1").dockerd
        [container] = [one for one in daemon.containers.values() if one.state == "running"]
        daemon.exit_container(container, 3)
        await asyncio.sleep(5)
        assert cluster.box("m1").program_state["leads"]()
        store_of(cluster, "m3").clear()
        cluster.box("m1").kill(power=True)
        await asyncio.sleep(70)

        for name in ("m2", "m3"):
            events = sorted(read(cluster, name, "events"), key=lambda event: event.at)
            assert [(event.kind, event.count) for event in events] == [
                ("task-failed", 1),
                ("leader", 1),
                ("node-down", 1),
            ]
            assert "m1 stopped responding" in events[1].text
            for kind in ("minutes", "hours"):
                periods = read(cluster, name, kind)
                nodes = [
                    one for period in periods for one in period.series.values() if one.subject.scope == "node"
                ]
                assert sum(one.sampled.count(1) for one in nodes) == sum(period.samples for period in periods)
                ticks = b"".join(one.sampled for one in nodes if one.subject.name == "w1").strip(b"\0")
                assert len(ticks) >= 12
                assert all(ticks)
                assert sum(one.sampled.count(1) for one in nodes if one.subject.name == "m1") >= 6

    cluster.run(scenario)
