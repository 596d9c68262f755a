"""Root CA rotation on whole simulated nodes, with crashes, offline nodes and joins in every phase.

The simulated transport refuses peers of an untrusted root, so a stranded node would never reconnect.
"""

import asyncio
import logging
import random
from itertools import product

import pytest

from swarmpy.api.resources.ca import new_rotation
from swarmpy.model.commands import UpdateCluster
from swarmpy.model.errors import Unimplemented
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Cluster
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.encryption import PlaintextEncryptor
from swarmpy.pki.identity import NodeIdentity, is_trusted
from swarmpy.pki.probe_key import derive_probe_key
from swarmpy.plan.cluster import ca_rotation
from swarmpy.ports import JoinRequest, LogQuery
from swarmpy.sim.fakes.disk import SimDisk
from swarmpy.sim.faults.base import take_down
from swarmpy.state.cluster_state import ClusterState
from tests.node.cluster_harness import ClusterHarness
from tests.sim.selection import sample, sweep

pytestmark = pytest.mark.slow


class Harness(ClusterHarness):
    def __init__(self, seed: int = 5) -> None:
        super().__init__(managers=3, workers=2, seed=seed)
        self.stage.loop.max_time = 10_000.0

    @property
    def state(self) -> ClusterState:
        return self.cluster.operator.cluster.latest_state()

    @property
    def stored(self) -> Cluster:
        assert self.state.cluster is not None
        return self.state.cluster

    @property
    def phase(self) -> str:
        return self.stored.root_rotation.phase if self.stored.root_rotation else ""

    def leader(self) -> str:
        return next((box.name for box in self.stage.running if box.is_leader()), "")

    async def rotate(self) -> CertificateAuthority:
        new = CertificateAuthority.create(self.box("m1").clock.now())

        async def work() -> None:
            cluster = (await self.control("m1").read_state()).cluster
            assert cluster is not None
            old = CertificateAuthority(cluster.root_cert.encode(), cluster.root_key.encode())
            rotation = new_rotation(old, new, random.Random(1).randbytes)
            command = UpdateCluster(version=cluster.version, spec=cluster.spec, root_rotation=rotation)
            await self.control("m1").submit(command)

        await self.on("m1", work)
        return new

    async def reach(self, phase: str) -> None:
        """Return within a millisecond of the phase's start, before any node can have confirmed it."""
        async with asyncio.timeout(60):
            while self.phase != phase:
                await asyncio.sleep(0.001)

    def take_down(self, name: str, *, power: bool = False) -> None:
        take_down(self.box(name), power=power)
        self.box(name).auto_restart = False

    async def assert_finishes(self, new: CertificateAuthority) -> None:
        await self.until(lambda: self.stored.root_cert == new.cert_pem.decode() and not self.phase, 180)
        for box in self.stage.machines.values():
            saved = NodeIdentity.load(SimDisk(box.storage), PlaintextEncryptor())
            assert saved.bundle_pem == new.cert_pem, box.name
            assert is_trusted(saved.der, new.cert_pem), box.name
        key = derive_probe_key(new.key_pem.decode())

        def is_settled(name: str) -> bool:
            member = getattr(self.box(name).program_state.get("node"), "_member", None)
            return bool(member and member._agent.connected and member._agent._reconciler.probe_key == key)

        await self.until(lambda: all(map(is_settled, self.stage.machines)), 60)


def test_rotation_disturbs_nothing(caplog: pytest.LogCaptureFixture) -> None:
    context = Harness()

    async def scenario() -> None:
        await context.serve(5)
        running, leader, down = context.running(), context.leader(), []
        context.control("m1").watch(
            lambda _, state: down.extend(node for node in state.nodes if node.status.state is NodeState.DOWN)
        )
        caplog.clear()
        await context.assert_finishes(await context.rotate())
        await asyncio.sleep(30)
        assert (context.running(), context.leader(), down) == (running, leader, [])
        assert [item.getMessage() for item in caplog.records if item.levelno >= logging.WARNING] == []

    context.run(scenario)


@pytest.mark.parametrize(
    ("victim", "phase"),
    sample(
        product(["w1", "leader", "all"], ca_rotation.PHASES),
        ("w1", "issue"),
        ("leader", "trust"),
        ("all", "retire"),
    ),
)
def test_nodes_that_go_offline_in_any_phase_come_back(phase: str, victim: str) -> None:
    context = Harness()

    async def scenario() -> None:
        await context.serve(3)
        starting = asyncio.ensure_future(context.rotate())
        await context.reach(phase)
        if phase == "trust":
            await starting
        names = list(context.stage.machines) if victim == "all" else [victim]
        names = [context.leader()] if victim == "leader" else names
        for name in names:
            context.take_down(name, power=True)
        await asyncio.sleep(60)
        if victim != "all":
            rotation = context.stored.root_rotation
            assert rotation is not None
            assert [node.hostname for node in ca_rotation.waiting_for(context.state, rotation)] == names
        for name in names:
            context.box(name).start()
        await context.assert_finishes(await starting)

    context.run(scenario)


@pytest.mark.parametrize("seed", sweep(range(4)))
def test_rotation_survives_random_crashes(seed: int) -> None:
    context, rng = Harness(seed), random.Random(seed)

    async def scenario() -> None:
        new = await context.rotate()
        for _ in range(12):
            await asyncio.sleep(rng.choice((0.002, 0.02, 0.2, 2.0)) * rng.random())
            box = context.box(rng.choice([context.leader() or "m1", *context.stage.machines]))
            if box.running:
                take_down(box, power=rng.random() < 0.5)
                await asyncio.sleep(rng.random())
                box.start()
        await context.assert_finishes(new)

    context.run(scenario)


@pytest.mark.parametrize("phase", ca_rotation.PHASES)
def test_manager_joins_in_any_phase(phase: str) -> None:
    """The token from before the rotation works until the last phase, which replaces it."""
    context = Harness()

    async def scenario() -> None:
        token, box = context.stored.manager_token, context.box("w2")
        await context.on("w2", lambda: context.node("w2").leave(force=True))
        starting = asyncio.ensure_future(context.rotate())
        await context.reach(phase)
        context.take_down("w1")
        await asyncio.sleep(10)
        assert context.phase == phase
        assert (context.stored.manager_token == token) == (phase != "retire")
        request = JoinRequest(
            (context.box("m2").address,),
            context.stored.manager_token,
            listen_address=box.address,
            advertise_address=box.address,
        )
        await context.on("w2", lambda: context.node("w2").join(request))
        context.box("w1").start()
        await context.assert_finishes(await starting)
        assert context.view("w2").is_manager

    context.run(scenario)


def test_node_with_a_full_disk_holds_the_rotation_back() -> None:
    """It could not restart if the managers moved on, because its stored identity lacks the new root."""
    context = Harness()

    async def scenario() -> None:
        storage = context.box("w1").storage
        capacity, storage.capacity = storage.capacity, storage.used
        new = await context.rotate()
        await asyncio.sleep(60)
        assert context.phase == "trust"
        assert "cannot save" in context.view("w1").error
        storage.capacity = capacity
        await context.assert_finishes(new)

    context.run(scenario)


@pytest.mark.parametrize("seed", [5, 6])
def test_logs_and_streams_reach_nodes_whose_sessions_are_reopening(seed: int) -> None:
    """The request can find no session or be lost with one, and a follower may not know the phase yet."""
    context = Harness(seed)

    async def request(name: str, delay: float) -> list[str]:
        await asyncio.sleep(delay)
        control, state = context.control(name), context.state
        tasks = tuple(task.id for task in state.tasks)
        problems = [frame.problem async for batch in control.logs(tasks, LogQuery()) for frame in batch]
        return [problem for problem in problems if problem]

    async def stream(name: str, delay: float) -> list[str]:
        await asyncio.sleep(delay)
        worker = next(node for node in context.state.nodes if node.hostname == "w1")
        with pytest.raises(Unimplemented, match="does not support unknown"):
            async with context.control(name).open_stream(worker, "unknown", {}) as opened:
                await opened.recv()
        return []

    async def scenario() -> None:
        await context.serve(5)
        await asyncio.sleep(10)
        follower = next(name for name in ("m2", "m3") if name != context.leader())
        new = await context.rotate()
        await context.reach("issue")
        process = context.box(follower).process
        requests = [
            context.stage.loop.spawn(process, work(follower, step * 0.002))
            for step in range(25)
            for work in (request, stream)
        ]
        assert not any(await asyncio.gather(*requests))
        await context.assert_finishes(new)

    context.run(scenario)
