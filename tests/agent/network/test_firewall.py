"""The VXLAN firewall and IPsec on a simulated kernel: set up first, repaired, and removed on leave."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from swarmpy.agent import journal
from swarmpy.agent.network.reconciler import VERIFY_INTERVAL, NetworkReconciler
from swarmpy.agent.observed import Sandbox
from swarmpy.model.messages import NetworkUpdates
from swarmpy.model.network.keys import NetworkKey
from swarmpy.model.network.tables import Endpoint, NetworkTable, ServiceEntry, compute_delta
from swarmpy.ports import NetworkError, NetworkPorts
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from swarmpy.sim.fakes.firewall import SimFirewall, SimIpsec, accepts_inbound, outbound_key
from swarmpy.sim.fakes.load_balancer import Netfilter, SimBalancer, SimMesh
from swarmpy.sim.fakes.netstack import Netstack
from swarmpy.sim.fakes.overlay import SimOverlay
from swarmpy.sim.runtime.loop import Process, SimLoop
from swarmpy.sim.runtime.trace import Trace
from tests.agent.stubs import NullPorts, StubState, make_reconciler

LOCAL, PEER, OUTSIDER = "192.0.2.1", "192.0.2.2", "192.0.2.66"
PLAIN, ENCRYPTED = 4789, 4790
KEYS = tuple(NetworkKey(number, f"{number:02x}" * 32) for number in (1, 2, 3))


def table(
    key: str = "net1", *, vni: int = 5000, tasks: int = 1, encrypted: bool = True, **rest: Any
) -> NetworkTable:
    ends = [Endpoint(id="other", name="other", node_id="n2", service_id="s", vtep=PEER, mac="02:00:00:00:00:99",
                     addresses=("10.0.1.99",), serving=True)]  # fmt: skip
    ends += [Endpoint(id=f"t{number}", name=f"t{number}", node_id="n1", service_id="s", vtep=LOCAL,
                      mac=f"02:00:00:00:00:{number:02x}", addresses=(f"10.0.1.{number}",), serving=True)
             for number in range(2, 2 + tasks)]  # fmt: skip
    keys = {"keys": KEYS, "sending": 2} if encrypted else {}
    return NetworkTable(
        id=key, name=key, vni=vni, mtu=1400, subnets=("10.0.1.0/24",), gateways=("10.0.1.1/24",),
        peers=(LOCAL, PEER), endpoints=tuple(sorted(ends, key=lambda item: item.id)), encrypted=encrypted,
        services=(ServiceEntry(id="s", name="web", vips=("10.0.1.200",)),), **(keys | rest),
    )  # fmt: skip


class Machine:
    """A node whose kernel state survives agent restarts."""

    def __init__(self) -> None:
        self.loop = SimLoop()
        trace = Trace(self.loop.time)
        self.rules = Netfilter(self.loop, "n1", "seed", trace)
        self.stack = Netstack(self.loop, "n1", "seed", trace, {LOCAL: 1500})
        self.platter = SimStorage("seed")
        self.sandboxes: dict[str, Sandbox] = {}
        self.lives = 0
        self.worker: NetworkReconciler
        self.process: Process

    def play(self, scenario: Callable[[], Coroutine[Any, Any, None]]) -> None:
        async def within() -> None:
            async with asyncio.timeout(10_000):
                await scenario()

        self.loop.run(within())
        assert self.loop.unhandled_errors == []

    def boot(self) -> None:
        """Start a new agent process."""
        self.lives += 1
        self.process = Process("agent", self.lives)
        quiet, disk = NullPorts(), SimDisk(self.platter, self.process)

        async def live() -> None:
            ports = NetworkPorts(
                overlay=SimOverlay(self.stack), sandboxes=quiet, balancer=SimBalancer(self.rules),
                mesh=SimMesh(self.rules), firewall=SimFirewall(self.rules), ipsec=SimIpsec(self.rules), dns=quiet,
                driver=quiet, prober=quiet, path_prober=quiet, connections=quiet,
            )  # fmt: skip
            self.worker = make_reconciler("n1", LOCAL, ports, disk, StubState(lambda: self.sandboxes))
            self.worker.restore(journal.load_networks(disk))
            await self.worker.run()

        self.loop.spawn(self.process, live())

    def tell(self, *tables: NetworkTable) -> None:
        deltas = tuple(compute_delta(None, item) for item in tables)
        self.worker.update_tables(NetworkUpdates(seq=1, full=True, deltas=deltas, removed=()))

    async def until(self, condition: Callable[[], Any], seconds: float = 30.0) -> float:
        begun = self.loop.time()
        while not condition():
            assert self.loop.time() < begun + seconds, "what was waited for did not come"
            await asyncio.sleep(0.001)
        return self.loop.time() - begun

    @property
    def woven(self) -> bool:
        rooms = [room for room in self.stack.namespaces.values() if room.identity]
        return bool(rooms) and all(room.tunnel and room.tunnel.fdb for room in rooms)

    @property
    def fenced(self) -> bool:
        return (
            accepts_inbound(self.rules, PEER, ENCRYPTED, key_number=2) and not accepts_inbound(self.rules, PEER, ENCRYPTED)
            and not accepts_inbound(self.rules, OUTSIDER, PLAIN) and not accepts_inbound(self.rules, OUTSIDER, ENCRYPTED, key_number=2)
            and outbound_key(self.rules, PEER, ENCRYPTED) == 2 and outbound_key(self.rules, PEER, ENCRYPTED, process=True) is None
        )  # fmt: skip


@pytest.fixture
def machine() -> Machine:
    return Machine()


async def start_agent(machine: Machine, *tables: NetworkTable) -> None:
    machine.__dict__.pop("worker", None)
    machine.boot()
    await machine.until(lambda: hasattr(machine, "worker"))
    machine.tell(*tables)


def test_firewall_and_ipsec_precede_first_link(machine: Machine) -> None:
    async def scenario() -> None:
        await start_agent(machine, table())
        while not machine.woven:
            if any(room.tunnel for room in machine.stack.namespaces.values()):
                assert machine.fenced
            await asyncio.sleep(0.0001)

    machine.play(scenario)


@pytest.mark.parametrize("which", ["firewall", "ipsec"])
@pytest.mark.parametrize("busy", [False, True])
def test_flushed_state_is_restored_within_a_second(machine: Machine, which: str, busy: bool) -> None:
    """This holds even if constant table updates wake the agent more often than it polls."""

    async def scenario() -> None:
        await start_agent(machine, table())
        await machine.until(lambda: machine.woven and machine.fenced)
        stop = asyncio.Event()

        async def change() -> None:
            number = 0
            while busy and not stop.is_set():
                number += 1
                machine.tell(table(attachable=number % 2 == 0))
                await asyncio.sleep(0.1)

        changing = asyncio.get_running_loop().create_task(change())
        for pause in range(10):
            await asyncio.sleep(pause * 0.13)
            getattr(machine.rules, f"flush_{which}")()
            assert not machine.fenced
            took = await machine.until(lambda: machine.fenced)
            assert took < (VERIFY_INTERVAL if which == "firewall" else 2 * VERIFY_INTERVAL) + 0.4
        stop.set()
        await changing

    machine.play(scenario)


def test_no_links_without_firewall(machine: Machine) -> None:
    async def scenario() -> None:
        machine.rules.failure_rate = 1.0
        await start_agent(machine, table())
        await asyncio.sleep(5)
        assert not machine.stack.namespaces
        with pytest.raises(NetworkError, match="nftables request failed"):
            await machine.loop.spawn(machine.process, machine.worker.ensure_network("net1"))
        assert not machine.stack.namespaces
        machine.rules.heal()
        await machine.until(lambda: machine.woven and machine.fenced)

    machine.play(scenario)


def test_unencrypted_network_does_not_wait_for_ipsec(machine: Machine) -> None:
    async def scenario() -> None:
        await start_agent(machine)

        async def refuse(_: object) -> str:
            raise NetworkError("no ESP here")

        machine.worker.ports.ipsec.apply = refuse  # type: ignore[method-assign]
        machine.tell(table(), table("net2", vni=5001, encrypted=False))
        await machine.until(lambda: machine.woven)
        assert [room.tunnel.port for room in machine.stack.namespaces.values() if room.tunnel] == [PLAIN]

    machine.play(scenario)


def test_restart_without_managers_keeps_connectivity(machine: Machine) -> None:
    async def scenario() -> None:
        await start_agent(machine, table())
        await machine.until(lambda: machine.woven and machine.fenced)
        await asyncio.sleep(1)
        machine.loop.kill(machine.process)
        machine.boot()
        for _ in range(50):
            await asyncio.sleep(0.1)
            assert machine.fenced
        assert machine.worker.tables["net1"].keys == (), "no secret was on the disk"
        machine.rules.power_cut()
        await machine.until(lambda: machine.rules.ipsec is not None)
        assert outbound_key(machine.rules, PEER, ENCRYPTED) is None, "rather silent than in the clear"
        machine.tell(table())
        await machine.until(lambda: machine.fenced)

    machine.play(scenario)


def test_leave_removes_everything(machine: Machine) -> None:
    async def scenario() -> None:
        await start_agent(machine, table())
        await machine.until(lambda: machine.woven and machine.fenced)
        machine.loop.kill(machine.process)
        dead = machine.worker
        machine.boot()
        await machine.until(lambda: machine.worker is not dead)
        await machine.loop.spawn(machine.process, machine.worker.wipe())
        assert (machine.rules.firewall, machine.rules.ipsec, machine.stack.namespaces) == (None, None, {})

    machine.play(scenario)


def test_restart_without_networks_removes_leftovers(machine: Machine) -> None:
    async def scenario() -> None:
        await start_agent(machine, table())
        await machine.until(lambda: machine.woven and machine.fenced)
        machine.loop.kill(machine.process)
        machine.platter.wipe()
        await start_agent(machine)
        await machine.until(lambda: machine.rules.firewall is None and machine.rules.ipsec is None)
        assert not machine.stack.namespaces

    machine.play(scenario)
