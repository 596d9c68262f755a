"""Notifications in a simulated cluster whose nodes, leaders and receivers fail."""

import asyncio
import json

import pytest

from swarmpy.adapters.raft import RaftSettings
from swarmpy.model import commands as c
from swarmpy.model.objects import Receiver
from swarmpy.sim.workloads.clients import service_spec
from tests.node.cluster_harness import ClusterHarness

pytestmark = pytest.mark.slow

URL, OTHER = "json://hooks.test/s3cret", "json://other.test/s3cret"
DOWN_AND_UP = ["Down: node w1", "Recovered: node w1"]


class Notified(ClusterHarness):
    def __init__(self, managers=3, seed=0):
        super().__init__(managers=managers, workers=1, seed=seed)
        self.managers = [f"m{number}" for number in range(1, managers + 1)]
        self.messenger = self.stage.messenger
        self.cluster.settings = RaftSettings()  # snapshots are rare, as in production

    def alive(self):
        return [name for name in self.managers if self.box(name).program_state]

    def leader(self):
        return next(name for name in self.alive() if self.box(name).is_leader())

    def titles(self, url=URL):
        return [message.title for message in self.messenger.received[url]]

    async def submit(self, command):
        via = self.alive()[0]
        await self.on(via, lambda: self.control(via).submit(command))

    async def add(self, *urls):
        for url in urls:
            await self.submit(c.AddReceiver(receiver=Receiver(id=url[7], name="", url=url, service="JSON")))

    async def receiver(self, url=URL):
        via = self.alive()[0]
        return (await self.on(via, self.control(via).read_state)).receivers[url[7]]

    async def expect(self, titles, quiet=0, url=URL):
        """Wait for this many messages, then for `quiet` seconds, and compare."""
        await self.until(lambda: len(self.titles(url)) >= len(titles), 150)
        await asyncio.sleep(quiet)
        assert self.titles(url) == titles

    def step(self, name):
        reached = asyncio.Event()
        self.messenger.on_send = lambda step: reached.set() if step == name else None
        return reached.wait()


def test_a_lost_node_gives_one_message_that_names_its_services(caplog):
    cluster = Notified(managers=1)
    caplog.set_level("DEBUG", "swarmpy")

    async def scenario():
        await cluster.add(URL)
        await cluster.serve(4)
        pinned = json.loads(service_spec("db", replicas=1, image="web:1", mark="1"))
        pinned["TaskTemplate"]["Placement"] = {"Constraints": ["node.hostname==w1"]}
        await cluster.submit(c.CreateService(id="db", spec=json.dumps(pinned)))
        await asyncio.sleep(10)
        cluster.box("w1").kill(power=True)
        await cluster.expect(DOWN_AND_UP[:1], quiet=60)
        cluster.box("w1").start()
        await cluster.expect(DOWN_AND_UP, quiet=60)

    cluster.run(scenario)
    down, up = cluster.messenger.received[URL]
    assert "Services that had tasks or data there: db, web." in down.body
    assert "As a result: Unschedulable: service db" in down.body
    assert (down.level, up.level, "Recovered: service db" in up.body) == ("failure", "success", True)
    assert "notification sent" in caplog.text
    assert "s3cret" not in caplog.text


@pytest.mark.full
@pytest.mark.parametrize(
    ("step", "event"),
    [
        *((step, "transfer") for step in ("started", "arrived", "answered")),
        *((step, "restart") for step in ("waiting", "started", "recorded")),
        ("arrived", "isolate and restart"),
    ],
)
def test_a_change_of_leader_repeats_nothing_and_loses_nothing(step, event):
    cluster = Notified()
    cluster.messenger.latency[URL] = 16

    async def scenario():
        await cluster.add(URL)
        cluster.box("w1").kill(power=True)
        await {
            "waiting": lambda: asyncio.sleep(20),
            "recorded": lambda: cluster.expect(DOWN_AND_UP[:1], 10),
        }.get(step, lambda: cluster.step(step))()
        name = cluster.leader()
        if event == "transfer":
            await cluster.on(name, cluster.node(name)._member._manager.log.transfer_leadership)
        else:
            if event != "restart":  # it hears that the message has arrived, but can tell no other manager
                others = [box.address for box in cluster.stage.machines.values() if box.name != name]
                heal = cluster.stage.net.partition([cluster.box(name).address], others)
                await asyncio.sleep(10)
            cluster.box(name).kill()
            if event != "restart":
                heal()
            await asyncio.sleep(2)
            cluster.box(name).start()
        await cluster.expect(DOWN_AND_UP[:1], quiet=80)
        cluster.box("w1").start()
        await cluster.expect(DOWN_AND_UP, quiet=20)

    cluster.run(scenario)


@pytest.mark.full
@pytest.mark.parametrize("event", ["none", "restart", "sender lost", "receiver down"])
def test_lost_quorum_is_reported_once_and_so_is_its_end(event):
    cluster = Notified(managers=5)

    async def scenario():
        await cluster.add(URL)
        await asyncio.sleep(1)
        lost = [cluster.leader(), *(name for name in cluster.managers if name != cluster.leader())][:3]
        for name in lost:
            cluster.box(name).kill()
        if event == "receiver down":
            cluster.messenger.refusing.add(URL)
            await asyncio.sleep(60)
            assert cluster.messenger.attempts[URL] > 1
        else:
            await cluster.expect(["Quorum lost"], quiet=10)
        sender = min(cluster.alive(), key=lambda name: cluster.view(name).node_id)
        if event in ("restart", "sender lost"):
            for name in cluster.alive() if event == "restart" else [sender]:
                cluster.box(name).kill()
                if event == "restart":
                    cluster.box(name).start()
            await asyncio.sleep(45)
        for name in lost:
            cluster.box(name).start()
        await asyncio.sleep(5)
        cluster.messenger.refusing.clear()
        await asyncio.sleep(100)
        extra = [f"Down: node {sender}"] if event == "sender lost" else []
        assert [title for title in cluster.titles() if title not in extra] == [
            "Quorum lost",
            "Recovered: quorum",
        ]

    cluster.run(scenario)
    assert "2 of 5 managers answer" in cluster.messenger.received[URL][0].body


@pytest.mark.full
def test_a_manager_that_restarts_without_quorum_still_knows_the_receivers():
    cluster = Notified()

    async def scenario():
        await cluster.add(URL)
        await asyncio.sleep(10)
        for name in cluster.managers:
            cluster.box(name).kill(power=True)
        cluster.box("m2").start()
        await cluster.expect(["Quorum lost"], quiet=10)

    cluster.run(scenario)


def test_a_slow_or_failing_receiver_delays_no_other_and_catches_up_in_order():
    cluster = Notified(managers=1)
    cluster.messenger.latency[OTHER] = 1000

    async def scenario():
        await cluster.add(OTHER, URL)
        cluster.box("w1").kill(power=True)
        await cluster.expect(DOWN_AND_UP[:1])
        assert cluster.messenger.attempts[OTHER] == 1  # still in its first attempt
        cluster.box("w1").start()
        await cluster.expect(DOWN_AND_UP)
        cluster.messenger.latency[OTHER] = 1
        cluster.messenger.refusing.add(OTHER)
        await asyncio.sleep(100)
        stored = await cluster.receiver(OTHER)
        assert (len(stored.queue), stored.error) == (2, "the receiver answered with HTTP status 500")
        assert stored.failures <= 6
        assert cluster.messenger.attempts[OTHER] <= 2 * stored.failures
        # Recover between two deliveries. One that is under way would succeed with its short substitute.
        for _ in range(600):
            if (await cluster.receiver(OTHER)).failures > stored.failures:
                break
            await asyncio.sleep(1)
        cluster.messenger.refusing.clear()
        await cluster.expect(DOWN_AND_UP, quiet=5, url=OTHER)
        stored = await cluster.receiver(OTHER)
        assert (stored.queue, stored.failures, stored.sent, stored.alerts) == ((), 0, 2, ())

    cluster.run(scenario)


@pytest.mark.parametrize("lost", ["node", "quorum"])
def test_a_message_that_keeps_being_refused_is_replaced_and_the_next_one_arrives(lost):
    cluster = Notified()
    cluster.messenger.objects_to = lambda message: message.title.startswith(("Down", "Quorum"))
    names = ["w1"] if lost == "node" else ["m2", "m3"]

    async def scenario():
        await cluster.add(URL)
        await asyncio.sleep(5)
        for name in names:
            cluster.box(name).kill(power=True)
        await cluster.expect(["Problem"], quiet=10)
        for name in names:
            cluster.box(name).start()
        await cluster.expect(["Problem", "Recovered: node w1" if lost == "node" else "Recovered: quorum"])
        short = cluster.messenger.received[URL][0]
        assert len(short.title + short.body) < 140

    cluster.run(scenario)
