"""Path choice across real NATs: the agents' reconcilers and the leader's planners, without daemons or Engines."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from itertools import permutations
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.adapters.clock import SystemClock, SystemEntropy
from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.linux.ip_config import write_sysctl
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import libnftables
from swarmpy.features.wireguard.agent.tunnels import TunnelReconciler
from swarmpy.features.wireguard.plan import admission, config
from swarmpy.model.lifecycle import Role
from swarmpy.model.network.host_usage import HostAddress, HostRoute, HostUsage
from swarmpy.model.network.tunnels import PeerReport, TunnelReport, WireGuard
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState
from tests.contracts.netlab import ip
from tests.contracts.wireguard_lab import TunnelLab
from tests.plan.harness import make_cluster, make_node

pytestmark = [pytest.mark.wireguard, pytest.mark.full, pytest.mark.timeout(900)]

SETTINGS = WireGuard(subnet="198.19.0.0/20", active=True)
ROUTER = """table ip router {{
 chain input {{ type filter hook input priority 0; iifname wan drop; }}
 chain out {{ type nat hook postrouting priority 100; oifname wan masquerade {options}; }}
 chain in {{ type nat hook prerouting priority -100; {forward} }}
}}"""


class Sites:
    """Sites whose routers share the network 10.200.0.0/24. All use the same LAN subnet, as homes do."""

    def __init__(self, directory: Path) -> None:
        self.lab, self._directory = TunnelLab(), directory
        self.lab.bridge("internet")
        self.state = ClusterState(cluster=replace(make_cluster(), wireguard=SETTINGS))
        self.spaces: dict[str, str] = {}
        self.agents: dict[str, tuple[TunnelReconciler, asyncio.Task[None]]] = {}
        self.reports: dict[str, TunnelReport | None] = {}
        self._hosts = iter(range(10, 100))

    async def site(self, number: int, *names: str, options: str = "") -> None:
        """Add a router with its nodes. That of a manager, whose name begins with m, does 1:1 NAT."""
        lab, lan, public = self.lab, f"lan{number}", f"10.200.0.{number}"
        router = self.spaces[f"r{number}"] = lab.space(f"r{number}")
        lab.bridge(lan)
        lab.plug(router, "wan", "internet", f"{public}/24")
        lab.plug(router, "lan", lan, "192.168.1.1/24")
        run_in_netns(router, write_sysctl, "ipv4/ip_forward", "1")
        for name in names:
            space, local = self.spaces.setdefault(name, lab.space(name)), f"192.168.1.{next(self._hosts)}"
            lab.plug(space, "eth0", lan, f"{local}/24")
            self.ip(name, "route add default via 192.168.1.1")
            host = HostUsage(
                addresses=(HostAddress("eth0", local),), routes=(HostRoute("192.168.1.0/24", "eth0"),)
            )
            node = make_node(name, role=Role.MANAGER if name[0] == "m" else Role.WORKER, host=host)
            node = replace(node, id=name, status=replace(node.status, address=public))
            self.commit([Put(admission.with_tunnel(self.state, SETTINGS, node))])
        forward = f"iifname wan dnat to {local};" if names[0][0] == "m" else ""
        self.nft(f"r{number}", ROUTER.format(options=options, forward=forward))
        for name in names:
            await self.start(name)

    def ip(self, name: str, command: str) -> None:
        ip(f"-n {self.lab.name(self.spaces[name])} {command}")

    def nft(self, name: str, rules: str) -> None:
        run_in_netns(self.spaces[name], libnftables.run, rules)

    async def start(self, name: str) -> None:
        (self._directory / name).mkdir(exist_ok=True)
        agent = TunnelReconciler(
            self.lab.tunnels(self.spaces[name]), FileDisk(self._directory / name), SystemClock(), SystemEntropy(),
            lambda report: self.reports.update({name: report}),
        )  # fmt: skip
        await agent.restore()
        agent.update(agent.config or config.build(self.state, self.state.nodes[name]))
        self.agents[name] = agent, asyncio.create_task(agent.run())

    async def stop(self, name: str) -> None:
        _, task = self.agents.pop(name)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()
        self.reports.pop(name, None)

    def commit(self, changes: list[Change]) -> None:
        self.state = self.state.with_changes(changes, self.state.version + 1)
        for name, (agent, _) in self.agents.items():
            if name in self.state.nodes:
                agent.update(config.build(self.state, self.state.nodes[name]))

    def seen(self, name: str, peer: str) -> PeerReport:
        peers = report.peers if (report := self.reports.get(name)) else ()
        return next((one for one in peers if one.node_id == peer), PeerReport(node_id=peer))

    def works(self, *names: str, relay: str = "") -> bool:
        return all(
            self.seen(*pair).connected and self.seen(*pair).relay == relay for pair in permutations(names, 2)
        )

    async def until(self, what: str, condition: Callable[[], bool], *, leader: bool = True) -> None:
        started = time.monotonic()
        while not condition():
            assert time.monotonic() < started + 180, (what, self.reports)
            reports = {name: report for name, report in self.reports.items() if report}
            if leader and (changes := admission.follow_reports(0, self.state, reports)):
                self.commit(changes)
            await asyncio.sleep(0.1)
        print(f"{time.monotonic() - started:5.1f} s  {what}")


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[Sites]:
    made = Sites(tmp_path)
    try:
        yield made
        for name in list(made.agents):
            await made.stop(name)
    finally:
        for _, task in made.agents.values():
            task.cancel()
        await made.lab.aclose()


async def test_direct_paths_are_found_and_heal(sites: Sites) -> None:
    await sites.site(1, "m1")
    await sites.site(2, "w1", "w2")
    await sites.site(3, "w3")
    everyone = ("m1", "w1", "w2", "w3")
    await sites.until("all direct", lambda: sites.works(*everyone))
    assert sites.seen("w1", "w2").endpoint.startswith("192.168.1.")
    assert sites.seen("w1", "w3").endpoint.startswith("10.200.0.3:")

    sites.ip("r3", "addr flush wan")
    sites.ip("r3", "addr add 10.200.0.33/24 dev wan")
    await sites.until("new address", lambda: sites.seen("w1", "w3").endpoint.startswith("10.200.0.33:"))
    await sites.until("direct again", lambda: sites.works(*everyone))

    old = {tunnel.public_key for _, tunnel in config.members(sites.state)}
    sites.commit(admission.retire_keys(sites.state))

    def has_new_sessions(name: str) -> bool:
        agent = sites.agents[name][0]
        ages = [peer.handshake_age for peer in agent.detailed_report().peers]
        return not old & {peer.public_key for peer in agent.config.peers} and None not in ages

    await sites.until("keys rotated", lambda: all(map(has_new_sessions, everyone)))

    await sites.stop("m1")
    sites.ip("m1", "link del swarmpy-wg")
    await sites.until("m1 is lost", lambda: not sites.seen("w3", "m1").connected, leader=False)
    await sites.start("m1")
    await sites.until("m1 rebooted without a leader", lambda: sites.works(*everyone), leader=False)

    sites.commit([Delete("node", "w3")])
    await sites.until("w3 is cut off", lambda: not any(sites.seen("w3", one).connected for one in everyone))


async def test_relay_fails_over_and_the_mtu_follows(sites: Sites) -> None:
    await sites.site(1, "m1")
    await sites.site(2, "m2")
    await sites.site(3, "w1", options="fully-random")
    await sites.site(4, "w2", options="fully-random")
    sites.nft(
        "r4", "add chain ip router small { type filter hook forward priority 0; meta length > 1200 drop; }"
    )
    await sites.until("relayed", lambda: any(sites.works("w1", "w2", relay=one) for one in ("m1", "m2")))
    await sites.until("MTU", lambda: sites.agents["w1"][0].config.mtu == 1136)  # 1200 - 60, rounded down
    await sites.until(
        "both managers", lambda: sites.works("m1", "m2", "w1") and sites.works("m1", "m2", "w2")
    )

    failed = sites.seen("w1", "w2").relay
    await sites.stop(failed)
    sites.ip(failed, "link set eth0 down")
    await sites.until("other relay", lambda: sites.works("w1", "w2", relay="m2" if failed == "m1" else "m1"))
