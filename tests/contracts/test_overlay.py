"""Contract tests for ports.Overlay, on the simulated and the real kernel.

The second half needs the real kernel: packets on the wire, sizes, counters and threads.
"""

import asyncio
import errno
import itertools
import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from swarmpy.adapters.linux import netns
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.adapters.overlay.naming import (
    NamespaceIdentity,
    format_endpoint_alias,
    parse_endpoint_alias,
    parse_network_alias,
)
from swarmpy.model.network.tables import derive_mac
from swarmpy.ports import Link, Neighbor, NetworkError, ObservedLink, VethPort
from tests.contracts.overlay_sites import (
    ADDRESSES,
    TIMEOUT,
    UNDERLAY_MTU,
    RealNode,
    RealSite,
    SimNode,
    SimSite,
    Site,
    inside,
    real_nodes,
    run,
)

NET, OTHER = "net1" + "a" * 21, "net2" + "b" * 21
LINK = Link(NET, 4096, 1450, ADDRESSES[0], 4789, ("10.20.0.1/24", "fd20::1/64"))
VETH = VethPort("e1" * 32, NET, derive_mac("task1"), 1450, "t1" + "a" * 23)
PEER = Neighbor(derive_mac("peer"), ADDRESSES[1], ("10.20.0.9", "fd20::9"))


@pytest.fixture(scope="module")
def lab() -> Iterator[list[RealNode]]:
    with real_nodes() as nodes:
        yield nodes


@pytest.fixture
def real(lab: list[RealNode]) -> Iterator[RealSite]:
    for node in lab:
        node.renew()
    yield RealSite(lab)
    for node in lab:
        node.tidy()


@pytest.fixture(params=["simulated", pytest.param("kernel", marks=pytest.mark.root)])
def site(request: pytest.FixtureRequest) -> Site:
    return SimSite() if request.param == "simulated" else request.getfixturevalue("real")


async def observe(node: Any, network_id: str = NET) -> ObservedLink | None:
    return (await node.overlay.observe()).get(network_id)


async def settle(node: Any, link: Link = LINK) -> None:
    """Set up the links, one peer, and one endpoint in a sandbox."""
    await node.overlay.ensure(link)
    await node.overlay.update_neighbors(NET, [PEER], [])
    await node.overlay.add_veth(VETH)


EXPECTED = ObservedLink(NET, LINK, {PEER.mac: PEER}, {VETH.endpoint_id: VETH})


# ---------------------------------------------------------------- links


def test_probe_reports_features(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        assert await node.overlay.probe() == {"overlay", "ipv6"}
        assert node.leftovers() == []
        assert node.overlay.underlay_mtu(ADDRESSES[0]) == UNDERLAY_MTU
        assert node.overlay.underlay_mtu(ADDRESSES[1]) == 0

    site.run(scenario())


LINKS = (
    LINK,
    replace(LINK, gateways=()),
    replace(LINK, local="fd99::1"),
    replace(LINK, bridge_mac="02:00:00:00:00:77", port=4790, vni=16777215, mtu=1400),
    replace(LINK, gateways=("10.21.0.1/24", "fd20::1/64", "10.3.0.1/16", "fd10::1/64", "10.21.0.2/24")),
)


@pytest.mark.parametrize("link", LINKS, ids=["usual", "bare", "over-ipv6", "ingress", "many-gateways"])
def test_ensured_link_is_observed_after_restart(site: Site, link: Link) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        assert await node.overlay.observe() == {}
        await node.overlay.ensure(link)
        assert await node.overlay.observe() == {NET: ObservedLink(NET, link)}
        node.renew()
        assert await node.overlay.observe() == {NET: ObservedLink(NET, link)}
        await node.overlay.ensure(link)
        assert node.steps == []

    site.run(scenario())


def test_address_spelling_is_not_drift(site: Site) -> None:
    link = replace(LINK, local="fd99::1", gateways=("fd20::a/64",), bridge_mac="02:00:00:00:00:ab")
    odd = replace(link, local="FD99:0::1", gateways=("FD20:0:0::A/64",), bridge_mac="02:00:00:00:00:AB")

    async def scenario() -> None:
        node = site.nodes[0]
        await node.overlay.ensure(odd)
        assert await observe(node) == ObservedLink(NET, link)
        node.steps.clear()
        await node.overlay.ensure(odd)
        assert node.steps == []

    site.run(scenario())


def test_networks_are_independent(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        other = Link(OTHER, 4097, 1450, ADDRESSES[0], 4789, ("10.20.0.1/24",))
        await settle(node)
        await node.overlay.ensure(other)
        assert await node.overlay.observe() == {NET: EXPECTED, OTHER: ObservedLink(OTHER, other)}
        await node.overlay.remove(NET)
        assert await node.overlay.observe() == {OTHER: ObservedLink(OTHER, other)}
        await node.overlay.remove(NET)
        await node.overlay.remove(OTHER)
        assert node.leftovers() == []

    site.run(scenario())


DRIFTS = ["tunnel gone", "tunnel down", "tunnel mtu", "tunnel loose", "another tunnel", "bridge gone", "bridge down",
          "bridge mtu", "bridge mac", "gateway gone", "gateway surplus", "loopback down", "knob", "port down",
          "port loose", "port mtu", "port nameless"]  # fmt: skip


@pytest.mark.parametrize("what", DRIFTS)
def test_drift_is_detected_and_repaired(site: Site, what: str) -> None:
    link = replace(LINK, bridge_mac="02:00:00:00:00:77")

    async def scenario() -> None:
        node = site.nodes[0]
        await settle(node, link)
        node.drift(NET, what)
        seen = await observe(node)
        assert seen is not None
        assert seen.link != link
        await node.overlay.ensure(link)
        seen = await observe(node)
        assert seen is not None
        assert seen.link == link
        assert seen.plugs == ({} if what == "port nameless" else EXPECTED.plugs)
        lost: dict[str, Any] = {"tunnel gone": {}, "another tunnel": {}}
        lost["tunnel down"] = {PEER.mac: replace(PEER, addresses=())}  # the kernel drops them too
        assert seen.neighbours == lost.get(what, EXPECTED.neighbours)
        node.steps.clear()
        await node.overlay.ensure(link)
        assert node.steps == []

    site.run(scenario())


def test_removed_port_is_detected_and_not_recreated(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        await settle(node)
        node.drift(NET, "port gone")
        assert await observe(node) == replace(EXPECTED, plugs={})
        await node.overlay.ensure(LINK)
        assert await observe(node) == replace(EXPECTED, plugs={})
        await node.overlay.add_veth(VETH)
        assert await observe(node) == EXPECTED

    site.run(scenario())


@pytest.mark.parametrize(
    "change",
    [{"vni": 4099}, {"port": 4790}, {"local": "10.231.0.9"}, {"mtu": 1400}, {"bridge_mac": "02:00:00:00:00:78"},
     {"gateways": ()}, {"gateways": ("fd20::1/64", "10.20.0.1/24")}, {"gateways": ("10.20.0.2/24",)},
     {"gateways": ("10.20.0.2/24", "10.20.0.1/24", "fd20::1/64")}],
    ids=str,
)  # fmt: skip
def test_changed_settings_keep_endpoints_and_neighbours(site: Site, change: dict[str, Any]) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        await settle(node)
        wanted = replace(LINK, **change)
        await node.overlay.ensure(wanted)
        assert await observe(node) == replace(EXPECTED, link=wanted)
        await node.overlay.ensure(LINK)
        assert await observe(node) == EXPECTED

    site.run(scenario())


def test_removing_an_address_keeps_the_others(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        both = replace(LINK, gateways=("10.20.0.1/24", "10.20.0.2/24"))
        for link in (both, replace(both, gateways=both.gateways[1:])):
            await node.overlay.ensure(link)
            assert await observe(node) == ObservedLink(NET, link)

    site.run(scenario())


def test_vni_or_port_in_use_is_reported(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        node.strange_tunnel(LINK.vni, LINK.port)
        with pytest.raises(NetworkError) as refused:
            await node.overlay.ensure(LINK)
        assert str(refused.value).startswith(
            f"cannot create the VXLAN device (VNI 4096, UDP port 4789) of network {NET}: File exists"
        )
        assert "give the network a different VNI" in str(refused.value)
        assert (await observe(node)) == ObservedLink(NET, None)
        node.remove_strange_tunnel()
        await node.overlay.ensure(LINK)
        assert (await observe(node)) == ObservedLink(NET, LINK)

    site.run(scenario())


def test_invalid_gateways_are_rejected(site: Site) -> None:
    async def scenario() -> None:
        with pytest.raises(NetworkError, match=f"cannot parse the addresses of network {NET}"):
            await site.nodes[0].overlay.ensure(replace(LINK, gateways=("nonsense",)))
        assert await observe(site.nodes[0]) is None

    site.run(scenario())


def test_unmanaged_objects_are_left_alone(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        node.foreign(NET)
        assert await node.overlay.observe() == {}
        for call in (node.overlay.ensure(LINK), node.overlay.remove(NET), node.overlay.add_veth(VETH),
                     node.overlay.update_neighbors(NET, [PEER], [])):  # fmt: skip
            with pytest.raises(NetworkError, match="belongs to an unknown owner"):
                await call
        await node.overlay.clear()
        assert Path(node.overlay.namespace(NET)).name in (
            os.listdir(node.directory) if site.kind == "kernel" else node.stack.namespaces
        )

    site.run(scenario())
    if isinstance(site, RealSite):
        site.nodes[0].drop_foreign()


def test_missing_links_are_reported(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        for call in (node.overlay.add_veth(VETH), node.overlay.update_neighbors(NET, [PEER], [])):
            with pytest.raises(
                NetworkError, match=f"of network {NET}: its namespace does not exist on this node"
            ):
                await call
        await node.overlay.remove_veth(NET, VETH.endpoint_id)
        await settle(node)
        node.drift(NET, "tunnel gone")
        with pytest.raises(NetworkError, match="its VXLAN device does not exist"):
            await node.overlay.update_neighbors(NET, [PEER], [])
        node.drift(NET, "bridge gone")
        with pytest.raises(NetworkError, match="its bridge does not exist"):
            await node.overlay.add_veth(VETH)

    site.run(scenario())


# ---------------------------------------------------------------- forwarding


def test_forwarding_entries_are_added_and_removed(site: Site) -> None:
    other = Neighbor(derive_mac("other"), "10.231.0.3", ("10.20.0.10",))
    moved = replace(PEER, vtep="10.231.0.3")

    async def scenario() -> None:
        node = site.nodes[0]
        await node.overlay.ensure(LINK)

        async def then(add: list[Neighbor], remove: list[Neighbor], *wanted: Neighbor) -> None:
            await node.overlay.update_neighbors(NET, add, remove)
            seen = await observe(node)
            assert seen is not None
            assert seen.neighbours == {item.mac: item for item in wanted}
            assert seen.link == LINK

        await then([PEER, other], [], PEER, other)
        await then([PEER], [], PEER, other)
        await then([moved], [PEER], moved, other)
        await then([PEER], [], PEER, other)
        # An address moves to another endpoint, so removals must come first.
        heir = replace(other, mac=derive_mac("heir"))
        await then([heir], [other], PEER, heir)
        await then([], [other, heir], PEER)
        await then([], [PEER, other])
        await then([], [])

    site.run(scenario())


def test_forwarding_entries_over_ipv6(site: Site) -> None:
    peer = replace(PEER, vtep="fd99::2")

    async def scenario() -> None:
        node = site.nodes[0]
        await node.overlay.ensure(replace(LINK, local="fd99::1"))
        await node.overlay.update_neighbors(NET, [peer], [])
        assert (await node.overlay.observe())[NET].neighbours == {peer.mac: peer}
        await node.overlay.update_neighbors(NET, [], [peer])
        assert (await node.overlay.observe())[NET].neighbours == {}

    site.run(scenario())


def test_duplicate_entry_is_detected_and_repaired(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        await settle(node)
        node.drift(NET, "two vteps")
        seen = await observe(node)
        assert seen is not None
        assert seen.neighbours != EXPECTED.neighbours
        await node.overlay.update_neighbors(NET, [PEER], list(seen.neighbours.values()))
        assert await observe(node) == EXPECTED

    site.run(scenario())


def test_thousands_of_entries(site: Site) -> None:
    """Exceeds the kernel's limit of 1,024 evictable neighbour entries.

    The time limit is far above what batching needs, and far below what one pyroute2 request per entry takes.
    """
    peers = [Neighbor(derive_mac("peer", str(number)), f"10.231.{number >> 8}.{number & 255}",
                       (f"10.20.{number >> 8}.{number & 255}", f"fd20::{number:x}"))
             for number in range(1, 3001)]  # fmt: skip
    wanted = {peer.mac: peer for peer in peers}

    async def scenario() -> None:
        node = site.nodes[0]
        await node.overlay.ensure(LINK)
        begin = time.process_time()
        await node.overlay.update_neighbors(NET, peers, [])
        assert time.process_time() - begin < 2
        seen = await observe(node)
        assert seen is not None
        assert seen.neighbours == wanted
        await node.overlay.update_neighbors(NET, [], peers[:2999])
        seen = await observe(node)
        assert seen is not None
        assert seen.neighbours == {peers[2999].mac: peers[2999]}

    site.run(scenario())


# ---------------------------------------------------------------- endpoints


def test_veths_are_added_and_removed(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        await node.overlay.ensure(LINK)
        name = await node.overlay.add_veth(VETH)
        assert len(name) <= 15
        assert node.free_end(VETH.endpoint_id) == (VETH.mac, 1450)
        nobodys = VethPort("e2" * 32, NET, derive_mac("task2"), 1300)
        await node.overlay.add_veth(nobodys)
        seen = await observe(node)
        assert seen == ObservedLink(NET, LINK, {}, {VETH.endpoint_id: VETH, nobodys.endpoint_id: nobodys})
        # Recreate it with the same name for another task.
        again = replace(VETH, task_id="t9", mac=derive_mac("task9"))
        assert await node.overlay.add_veth(again) == name
        assert node.free_end(VETH.endpoint_id) == (again.mac, 1450)
        for _ in range(2):
            await node.overlay.remove_veth(NET, nobodys.endpoint_id)
            assert await observe(node) == ObservedLink(NET, LINK, {}, {VETH.endpoint_id: again})
        assert node.free_end(nobodys.endpoint_id) is None

    site.run(scenario())


def test_veth_is_removed_from_any_namespace(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        await node.overlay.ensure(LINK)
        second, third = replace(VETH, endpoint_id="e2" * 32), replace(VETH, endpoint_id="e3" * 32)
        for plug, sandbox in ((VETH, "a"), (second, "b"), (third, "c")):
            await node.overlay.add_veth(plug)
            node.enter(NET, plug.endpoint_id, sandbox, ())
        await node.overlay.remove_veth(NET, VETH.endpoint_id)
        node.end("b")
        seen = await observe(node)
        assert seen is not None
        assert set(seen.plugs) == {third.endpoint_id}
        await node.overlay.remove(NET)
        assert node.leftovers() == []

    site.run(scenario())


def test_endpoint_has_one_veth_across_networks(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        await settle(node)
        await node.overlay.ensure(replace(LINK, network_id=OTHER, vni=4097))
        moved = replace(VETH, network_id=OTHER)
        await node.overlay.add_veth(moved)
        seen = await node.overlay.observe()
        assert seen[NET].plugs == {}
        assert seen[OTHER].plugs == {VETH.endpoint_id: moved}

    site.run(scenario())


def test_ids_invalid_in_an_alias_are_rejected(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        await node.overlay.ensure(LINK)
        for bad in ("with a space", "x" * 250):
            with pytest.raises(NetworkError, match="spaces or the alias exceeds"):
                await node.overlay.add_veth(replace(VETH, endpoint_id=bad))
        assert await observe(node) == ObservedLink(NET, LINK)

    site.run(scenario())


# ---------------------------------------------------------------- crashes


def test_clear_leaves_nothing(site: Site) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        await settle(node)
        await node.overlay.ensure(replace(LINK, network_id=OTHER, vni=4097))
        node.drift(NET, "bridge gone")
        await node.overlay.clear()
        assert node.leftovers() == []
        await node.overlay.clear()

    site.run(scenario())


@pytest.mark.root
def test_clear_continues_after_a_failure(real: RealSite) -> None:
    """A namespace that cannot be removed must not block the ones after it."""

    async def scenario() -> None:
        node, refused = real.nodes[0], list[str]()
        for number in range(3):
            await node.overlay.ensure(replace(LINK, network_id=f"net{number}" + "a" * 21, vni=4096 + number))

        def refuse(step: str) -> None:
            if step == "remove-links" and not refused:
                refused.append(step)
                raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))

        overlay = KernelOverlay(node.directory, node.home, refuse)
        try:
            with pytest.raises(NetworkError, match=r"remove the links of network swp-net0.*busy"):
                await overlay.clear()
            assert [item[:4] for item in await overlay.observe()] == ["net0"]
            await overlay.clear()
            assert node.leftovers() == []
        finally:
            overlay.close()

    real.run(scenario())


async def crash_at_every_step(
    node: Any,
    before: Callable[[], Awaitable[None]],
    call: tuple[Any, ...],
    after: Callable[[], Awaitable[None]],
) -> int:
    """Run the call in a process that crashes before each of its steps in turn."""
    for at in itertools.count():
        await before()
        died = await node.crash(call[0], call[1:], at)
        await after()
        if not died:
            return at
    raise AssertionError


@pytest.mark.parametrize("way", ["ensure", "remove", "clear"])
def test_crash_during_creation(site: Site, way: str) -> None:
    async def scenario() -> None:
        node = site.nodes[0]

        async def after() -> None:
            seen = await observe(node)
            assert seen is None or seen.link in (None, LINK) or len(seen.link.gateways) < 2
            if seen is None:  # no namespace file may be left behind
                assert node.leftovers() == []
            if way == "ensure":
                await node.overlay.ensure(LINK)
                assert await observe(node) == ObservedLink(NET, LINK)
            if way == "remove":
                await node.overlay.remove(NET)
            else:
                await node.overlay.clear()
            assert node.leftovers() == []

        async def nothing() -> None:
            return None

        assert await crash_at_every_step(node, nothing, ("ensure", LINK), after) >= 5

    site.run(scenario())


def test_crash_during_repair(site: Site) -> None:
    wanted = replace(LINK, vni=4099, mtu=1400, gateways=("10.20.0.2/24",), bridge_mac="02:00:00:00:00:77")

    async def scenario() -> None:
        node = site.nodes[0]

        async def before() -> None:
            await settle(node)
            node.drift(NET, "port down")

        async def after() -> None:
            await node.overlay.ensure(wanted)
            seen = await observe(node)
            assert seen is not None
            assert (seen.link, seen.plugs) == (wanted, EXPECTED.plugs)
            await node.overlay.update_neighbors(NET, [PEER], [])
            assert await observe(node) == replace(EXPECTED, link=wanted)

        assert await crash_at_every_step(node, before, ("ensure", wanted), after) >= 5

    site.run(scenario())


@pytest.mark.parametrize("first", [False, True], ids=["again", "first"])
def test_crash_during_add_veth(site: Site, first: bool) -> None:
    async def scenario() -> None:
        node = site.nodes[0]

        async def before() -> None:
            await node.overlay.ensure(LINK)
            if not first:
                await node.overlay.add_veth(replace(VETH, task_id="before"))

        async def after() -> None:
            seen = await observe(node)
            assert seen is not None
            assert seen.link == LINK
            assert set(seen.plugs) <= {VETH.endpoint_id}
            await node.overlay.add_veth(VETH)
            assert await observe(node) == replace(EXPECTED, neighbours={})
            assert node.free_end(VETH.endpoint_id) == (VETH.mac, 1450)
            if first:
                await node.overlay.remove_veth(NET, VETH.endpoint_id)

        assert await crash_at_every_step(node, before, ("add_veth", VETH), after) >= 1

    site.run(scenario())


CALLS = (
    ("remove_veth", NET, VETH.endpoint_id),
    ("update_neighbors", NET, (), (PEER,)),
    ("remove", NET),
    ("clear",),
)


@pytest.mark.parametrize("call", CALLS, ids=lambda call: call[0])
def test_crash_during_removal(site: Site, call: tuple[Any, ...]) -> None:
    async def scenario() -> None:
        node = site.nodes[0]
        wanted = {
            "remove_veth": replace(EXPECTED, plugs={}),
            "update_neighbors": replace(EXPECTED, neighbours={}),
        }.get(call[0])

        async def before() -> None:
            await settle(node)

        async def after() -> None:
            await getattr(node.overlay, call[0])(*call[1:])
            assert await observe(node) == wanted

        assert await crash_at_every_step(node, before, call, after) >= 1

    site.run(scenario())


# ---------------------------------------------------------------- frames


async def joined(context: Site) -> None:
    """Set up a dual-stack network on two nodes, with one endpoint on each."""
    for number, node in enumerate(context.nodes):
        await node.overlay.ensure(replace(LINK, local=node.address))
        plug = VethPort(f"e{number}", NET, derive_mac(f"task{number}"), 1450)
        await node.overlay.add_veth(plug)
        node.enter(NET, plug.endpoint_id, f"s{number}", (f"10.20.0.1{number}/24", f"fd20::1{number}/64"))
        other = 1 - number
        await node.overlay.update_neighbors(
            NET,
            [
                Neighbor(
                    derive_mac(f"task{other}"), ADDRESSES[other], (f"10.20.0.1{other}", f"fd20::1{other}")
                )
            ],
            [],
        )


def test_frames_follow_forwarding_entries(site: Site) -> None:
    async def scenario() -> None:
        await joined(site)
        here, there = site.nodes
        assert site.delivered("s0", NET, "10.20.0.11") == "s1"
        assert site.delivered("s0", NET, "fd20::11") == "s1"
        assert site.delivered("s0", NET, "10.20.0.12", timeout=0.3) == ""
        there.drift(NET, "port loose")
        assert site.delivered("s0", NET, "10.20.0.11", timeout=0.3) == ""
        await there.overlay.ensure(replace(LINK, local=there.address))
        assert site.delivered("s0", NET, "10.20.0.11") == "s1"
        await here.overlay.ensure(replace(LINK, local=here.address, vni=4098))
        assert site.delivered("s0", NET, "10.20.0.11", timeout=0.3) == ""
        await there.overlay.ensure(replace(LINK, local=there.address, vni=4098))
        assert site.delivered("s0", NET, "10.20.0.11") == "s1"
        station = Neighbor(derive_mac("task1"), ADDRESSES[1], ("10.20.0.11", "fd20::11"))
        await here.overlay.update_neighbors(NET, [], [station])
        assert site.delivered("s0", NET, "fd20::11", timeout=0.3) == ""

    site.run(scenario())


# ---------------------------------------------------------------- real kernel only


def counter(node: RealNode, word: str) -> int:
    path = node.overlay.namespace(NET)
    return int(json.loads(run(f"nsenter --net={path} ip -j -s link show vx0"))[0]["stats64"]["tx"][word])


@pytest.mark.root
def test_a_local_endpoint_keeps_its_mac_while_a_remote_one_sends_from_it(real: RealSite) -> None:
    real.run(joined(real))
    here = real.nodes[0]
    moved = VethPort("e2", NET, derive_mac("task1"), 1450)

    async def move() -> None:
        await here.overlay.update_neighbors(NET, [], [Neighbor(moved.mac, ADDRESSES[1], ("10.20.0.11",))])
        await here.overlay.add_veth(moved)

    real.run(move())
    here.enter(NET, moved.endpoint_id, "s2", ("10.20.0.11/24",))
    with (
        real.socket(real.nodes[1], "s1", socket.AF_INET, socket.SOCK_DGRAM) as lost,
        real.socket(here, "s2", socket.AF_INET, socket.SOCK_DGRAM) as server,
        real.socket(here, "s0", socket.AF_INET, socket.SOCK_DGRAM) as client,
    ):
        client.bind(("10.20.0.10", 7002))
        server.bind(("10.20.0.11", 7002))
        for _ in range(2):  # the second query needs no ARP reply, from which the bridge would learn
            lost.sendto(b"late", ("10.20.0.10", 7002))
            assert client.recv(16) == b"late"
            client.sendto(b"query", ("10.20.0.11", 7002))
            assert server.recv(16) == b"query"


@pytest.mark.root
def test_tcp_round_trip(real: RealSite) -> None:
    real.run(joined(real))
    for family, address in ((socket.AF_INET, "10.20.0.11"), (socket.AF_INET6, "fd20::11")):
        with real.socket(real.nodes[1], "s1", family, socket.SOCK_STREAM) as server:
            server.bind((address, 7001))
            server.listen()
            with real.socket(real.nodes[0], "s0", family, socket.SOCK_STREAM) as client:
                client.connect((address, 7001))
                peer, (source, *_) = server.accept()
                with peer:
                    peer.settimeout(TIMEOUT)
                    assert source == address[:-1] + "0"
                    # Send a megabyte, to force full-size segments.
                    sent = os.urandom(1 << 20)
                    writer = threading.Thread(target=client.sendall, args=(sent,))
                    writer.start()
                    got = bytearray()
                    while len(got) < len(sent):
                        got += peer.recv(1 << 16)
                    writer.join()
                    assert got == sent


@pytest.mark.parametrize(("family", "address", "most"),
                         [(socket.AF_INET, "10.20.0.11", 1422), (socket.AF_INET6, "fd20::11", 1402)])  # fmt: skip
@pytest.mark.root
def test_maximum_datagram_size(real: RealSite, family: int, address: str, most: int) -> None:
    real.run(joined(real))
    with real.socket(real.nodes[1], "s1", family) as ear, real.socket(real.nodes[0], "s0", family) as mouth:
        ear.bind((address, 7002))
        # IP_MTU_DISCOVER and IPV6_MTU_DISCOVER, both: always set "do not fragment".
        mouth.setsockopt(
            *((socket.IPPROTO_IP, 10, 2) if family == socket.AF_INET else (socket.IPPROTO_IPV6, 23, 2))
        )
        mouth.sendto(b"x" * most, (address, 7002))
        assert len(ear.recv(2000)) == most
        with pytest.raises(OSError, match=os.strerror(errno.EMSGSIZE)):
            mouth.sendto(b"x" * (most + 1), (address, 7002))


@pytest.mark.root
def test_unknown_addresses_cause_no_traffic(real: RealSite) -> None:
    real.run(joined(real))
    here = real.nodes[0]
    space = here.sandbox("s0")
    for family in ("ipv4", "ipv6"):
        knob = Path(f"/proc/sys/net/{family}/neigh/eth0/retrans_time_ms")
        inside(f"/run/netns/{space}", lambda knob=knob: knob.write_text("50"))
    before = counter(here, "packets")
    for family, address in ((socket.AF_INET, "10.20.0.99"), (socket.AF_INET6, "fd20::99")):
        with real.socket(here, "s0", family) as mouth:
            mouth.sendto(b"anybody?", (address, 7003))
            deadline = time.monotonic() + TIMEOUT
            while "FAILED" not in run(f"ip -n {space} neigh show to {address}"):
                assert time.monotonic() < deadline, "the question was never given up, so perhaps never asked"
                time.sleep(0.02)
    assert counter(here, "packets") == before
    assert real.delivered("s0", NET, "10.20.0.11") == "s1"
    assert counter(here, "packets") > before


@pytest.mark.root
def test_namespaces_are_visible_to_ip_netns(real: RealSite) -> None:
    """Uses the default directory, as `ip netns` does."""
    network = f"{os.getpid():012d}" + "z" * 13

    async def scenario() -> None:
        overlay = KernelOverlay(host_ns=real.nodes[0].home)
        try:
            assert overlay.namespace(network) == f"/run/netns/swp-{os.getpid():012d}"
            await overlay.ensure(replace(LINK, network_id=network))
            assert f"swp-{os.getpid():012d}" in run("ip netns list")
            assert "br0" in run(f"ip -n swp-{os.getpid():012d} link")
        finally:
            await overlay.remove(network)
            overlay.close()
        assert f"swp-{os.getpid():012d}" not in run("ip netns list")

    real.run(scenario())


@pytest.mark.root
def test_removal_is_synchronous(real: RealSite) -> None:
    """The kernel destroys namespaces asynchronously. A recreated network must not collide with its old
    VNI.
    """

    async def scenario() -> None:
        overlay = real.nodes[0].overlay
        for _ in range(5):
            await overlay.ensure(LINK)
            await overlay.add_veth(VETH)
            await overlay.remove(NET)

    real.run(scenario())


@pytest.mark.root
def test_port_used_by_another_program_is_reported(real: RealSite) -> None:
    node = real.nodes[0]

    async def scenario() -> None:
        with inside(node.home, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as other:
            other.bind(("0.0.0.0", LINK.port))
            with pytest.raises(
                NetworkError, match=r"Address already in use; UDP port 4789 is in use by another program"
            ):
                await node.overlay.ensure(LINK)
        await node.overlay.ensure(LINK)

    real.run(scenario())


def test_missing_privileges_are_reported(tmp_path: Path) -> None:
    program = (
        "import asyncio, os\nfrom swarmpy.adapters.overlay import KernelOverlay\nos.setuid(65534)\n"
        "from swarmpy.ports import NetworkError\n"
        "async def main():\n"
        "    try:\n        await KernelOverlay('/nowhere').probe()\n"
        "    except NetworkError as error:\n        print(error)\n"
        "asyncio.run(main())\n"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.startswith(
        "cannot probe the kernel's overlay support: Operation not permitted; the daemon needs CAP_NET_ADMIN"
    )


@pytest.mark.root
def test_threads_return_to_host_namespace(real: RealSite) -> None:
    """The event loop's thread never switches namespace, and the worker returns after a failure at any
    step.
    """
    here = "/proc/thread-self/ns/net"
    node = real.nodes[0]

    async def scenario() -> None:
        own = os.stat(here).st_ino
        with inside(node.home, lambda: open(here)) as place:
            home = os.fstat(place.fileno()).st_ino
        for at in itertools.count():
            taken = itertools.count()

            def step(word: str, at: int = at, taken: Iterator[int] = taken) -> None:
                if next(taken) == at:
                    raise ZeroDivisionError

            overlay = KernelOverlay(node.directory, node.home, step)
            assert await overlay._worker.run(lambda: os.stat(here).st_ino) == home
            try:
                await overlay.ensure(LINK)
                broken = False
            except ZeroDivisionError:
                broken = True
            assert await overlay._worker.run(lambda: os.stat(here).st_ino) == home
            # A job that leaves the thread in another namespace does not affect the next job.
            await overlay._worker.run(lambda: netns._libc_call("unshare", netns._CLONE_NEWNET))
            assert await overlay._worker.run(lambda: os.stat(here).st_ino) == home
            overlay.close()
            await node.overlay.clear()
            assert os.stat(here).st_ino == own
            if not broken:
                assert at >= 5
                return

    real.run(scenario())


@pytest.mark.root
def test_bridge_filtering_is_off(real: RealSite) -> None:
    async def scenario() -> None:
        await real.nodes[0].overlay.ensure(LINK)

    real.run(scenario())
    knobs = ["net/ipv4/conf/br0/rp_filter", "net/ipv4/conf/vx0/rp_filter", "net/ipv4/conf/br0/send_redirects",
             "net/ipv6/conf/br0/accept_ra"]  # fmt: skip
    if Path("/proc/sys/net/bridge").exists():
        knobs += [f"net/bridge/bridge-nf-call-{word}" for word in ("iptables", "ip6tables", "arptables")]
    path = real.nodes[0].overlay.namespace(NET)
    for knob in knobs:
        assert inside(path, lambda knob=knob: Path("/proc/sys", knob).read_text().strip()) == "0", knob


@pytest.mark.root
def test_links_send_no_traffic_of_their_own(real: RealSite) -> None:
    """Without link-local addresses, there are no router solicitations or multicast reports."""

    async def scenario() -> None:
        await real.nodes[0].overlay.ensure(LINK)

    real.run(scenario())
    found = json.loads(run(f"nsenter --net={real.nodes[0].overlay.namespace(NET)} ip -j addr"))
    held = {item["local"]: item for link in found for item in link["addr_info"] if link["ifname"] != "lo"}
    assert set(held) == {"10.20.0.1", "fd20::1"}
    assert not held["fd20::1"].get("tentative")


# ---------------------------------------------------------------- simulated kernel only


def test_simulated_kernel_missing_features_and_errors() -> None:
    context = SimSite()
    node = context.nodes[0]
    assert isinstance(node, SimNode)

    async def scenario() -> None:
        node.stack.missing_features.add("ipv6")
        assert await node.overlay.probe() == {"overlay"}
        with pytest.raises(NetworkError, match="IPv6 is disabled on this node"):
            await node.overlay.ensure(LINK)
        node.stack.missing_features.add("overlay")
        with pytest.raises(NetworkError, match="modprobe vxlan"):
            await node.overlay.ensure(replace(LINK, gateways=()))
        node.stack.missing_features.clear()
        node.stack.failure_rate = 0.5
        refused: list[str] = []
        seen = None
        while seen != ObservedLink(NET, LINK):
            try:
                await node.overlay.ensure(LINK)
                seen = await observe(node)
            except NetworkError as error:
                refused.append(str(error))
        assert refused
        assert all("No buffer space" in text for text in refused)
        node.stack.hang()
        waiting = asyncio.create_task(node.overlay.add_veth(VETH))
        await asyncio.sleep(5)
        assert not waiting.done()
        node.stack.heal()
        await waiting
        node.stack.reboot()
        assert await node.overlay.observe() == {}

    context.run(scenario())


# ---------------------------------------------------------------- identities


def test_aliases_round_trip() -> None:
    gateways = ("10.0.0.1/8", "fd00::1/64", "10.0.0.2/8", "9.0.0.1/8")
    own = NamespaceIdentity.of("n1", "02:00:00:00:00:01", gateways)
    assert parse_network_alias(own.alias) == own
    assert own.gateways(sorted(gateways)) == gateways
    assert own.gateways(gateways[1:]) == ("9.0.0.1/8", "10.0.0.2/8", "fd00::1/64")
    assert parse_endpoint_alias(format_endpoint_alias(VETH)) == VETH
    assert parse_endpoint_alias(format_endpoint_alias(replace(VETH, task_id=""))) == replace(VETH, task_id="")
    for text in ("", "lo", "swarmpy-network", "swarmpy-plug endpoint=x", own.alias):
        assert parse_endpoint_alias(text) is None
    for text in ("", "lo", "swarmpy-network", format_endpoint_alias(VETH)):
        assert parse_network_alias(text) is None
