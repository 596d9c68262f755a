"""ports.Mesh with nftables. See mesh_rules.py for the rules, fingerprint.py for how changes by others are noticed.

What belongs here: the order in which host and ingress namespace are made. What does not: the rules' text.
The ingress namespace goes first: the host sends nothing to where nobody would send it on.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Iterable, Mapping

from swarmpy.adapters.linux import conntrack, routes, veth
from swarmpy.adapters.linux.netns import OWN, inside
from swarmpy.adapters.nftables import (
    balancer_rules,
    fingerprint,
    ipv6,
    libnftables,
    mesh_rules,
    worker_thread,
)
from swarmpy.adapters.nftables.mesh_rules import HOST_MAPS, INNER, MAPS, NAME, OUTER, SHUT, Host, Pair
from swarmpy.adapters.nftables.monitor import Kept
from swarmpy.ports import FabricError, MeshPort, MeshTable

_NUMBERS = {"tcp": 6, "udp": 17, "sctp": 132}
_WHAT = "the routing mesh"


class NftMesh:
    """The routing mesh of this node. `namespace` is the path of a network's namespace, `host` of the host's
    own, `run` carries out a transaction of nft commands in the thread's namespace, and `engine_started`
    says whether the Docker Engine has answered yet."""

    def __init__(
        self,
        namespace: Callable[[str], str],
        host: str = OWN,
        run: Callable[[str], object] = libnftables.run,
        engine_started: Callable[[], bool] = lambda: True,
    ) -> None:
        self._engine_started = engine_started
        self._namespace = namespace
        self._host = host
        self._run = run
        self._turn = asyncio.Lock()
        self._left: dict[str, fingerprint.Seal] = {}
        """By namespace; see NftBalancer."""
        self._shut = False
        """Whether the host forwarded nothing over IPv6 before us: it is to forward for the mesh only."""
        self._kept = Kept()
        self._interfaces: tuple[str, ...] = ()
        """Those on which ports are published: the rules hold the addresses that they had."""

    async def observe(self) -> str:
        """Fingerprint of what the kernel has."""
        async with self._turn:
            return await worker_thread.run(_WHAT, self._observe)

    async def apply(self, table: MeshTable, before: MeshTable | None) -> str:
        """Make host and ingress namespace as the table says."""
        async with self._turn:
            return await worker_thread.run(_WHAT, self._apply, table, before)

    async def clear(self) -> None:
        """Remove everything of ours."""
        async with self._turn:
            await worker_thread.run(_WHAT, self._clear)

    def _observe(self) -> str:
        if found := self._kept.recall(self._host):
            return found if inside(self._host, _untold_holds) else ""
        now = self._kept.now(self._host)
        network_id, outer, lacks = inside(
            self._host, _host_seen, self._left.get(self._host), self._interfaces
        )
        space = self._namespace(network_id) if network_id else ""
        if not outer or lacks or not os.path.exists(space):
            return ""
        now += self._kept.now(space)
        found = outer if inside(space, _inner_seen, self._left.get(space)) == outer else ""
        self._kept.keep(self._host, now, found)
        return found

    def _apply(self, table: MeshTable, before: MeshTable | None) -> str:
        space, label = self._namespace(table.network_id), balancer_rules.digest(table)
        if not os.path.exists(space):
            raise FabricError(f"the ingress network's namespace {space} is not there (yet)")
        # At boot the daemon starts first. The Engine sets the FORWARD policy to DROP only if it is the one
        # that turns forwarding on: were the mesh earlier, the host would forward for anybody.
        if not self._engine_started() and not inside(self._host, veth.found):
            raise FabricError("the routing mesh is set up once the Docker Engine has started")
        own6 = any(":" in one for one in table.addresses)
        wanted6 = own6 and inside(self._host, ipv6.reachable)
        steady = bool(self._kept.recall(self._host))
        links = inside(self._host, veth.ensure, table.network_id, space, wanted6)
        inside(space, self._inner, space, table, before, links, label)
        # Docker's rules are known where nothing has changed: asking takes longer than all the rest.
        inside(self._host, lambda: veth.docker_accept(untold=steady))
        inside(self._host, self._outer, table, before, links, label)
        return label

    def _inner(self, space: str, table: MeshTable, before: MeshTable | None, links: Pair, label: str) -> None:
        own = next((address for address in table.addresses if ":" not in address), "")
        bridge = routes.link_with(own) if own else ""
        if not bridge:
            raise FabricError(f"no link of the ingress network has the address {own or '(none)'} (yet)")
        for name in ("all", bridge, INNER):
            routes.set_switch(f"ipv4/conf/{name}/rp_filter", "0")
        routes.set_switch("ipv4/ip_forward", "1")
        routes.set_default(links.outer, INNER)
        # What containers answer is for clients, also for those whose addresses this network has, too.
        routes.set_way_out(bridge, links.outer, INNER)
        if links.inner6:
            routes.set_switch("ipv6/conf/all/forwarding", "1")
            routes.set_default(links.outer6, INNER)
            for name in (bridge, INNER):
                veth.speak(name)
        found, about = fingerprint.read(NAME, MAPS, self._left.get(space)), fingerprint.digest(_inner_about())
        if (found.label, found.about) == (label, about):
            return
        same = before is not None and balancer_rules.digest(before) == found.label
        if not found.label or found.about != about:
            self._run(mesh_rules.whole(table, links, bridge))
        else:
            known: Mapping[str, MeshPort | None] = {
                chain: None for chain in found.chains if mesh_rules.is_port(chain)
            }
            if before is not None and same and before.addresses == table.addresses:
                known = {mesh_rules.chain_of(port): port for port in before.ports}
            fixed = before is None or not same or before.addresses != table.addresses
            text = mesh_rules.change(table, links, bridge, known, fixed=fixed)
            self._run(found.lifted(mesh_rules.TABLE) + text)
        _cut_inner(table, links)
        self._left[space] = fingerprint.write(NAME, MAPS, label, about)

    def _outer(self, table: MeshTable, before: MeshTable | None, links: Pair, label: str) -> None:
        routes.set_switch(f"ipv4/conf/{OUTER}/route_localnet", "1")
        routes.set_switch(f"ipv4/conf/{OUTER}/rp_filter", "0")
        routes.set_switch("ipv4/ip_forward", "1")
        self._interfaces = mesh_rules.interfaces(table.hosts)
        places = routes.of_interfaces(self._interfaces)
        hosts = mesh_rules.on_addresses(table.hosts, places)
        found = fingerprint.read(NAME, HOST_MAPS, self._left.get(self._host))
        # Forwarding is switched on behind rules that let pass nothing but the mesh. That it was off is noted
        # before, at the link: who flushes all rules while no agent runs would have made a router of the host.
        self._shut |= SHUT in found.chains or veth.shut() or (bool(links.outer6) and not ipv6.forwards())
        if self._shut:
            veth.note_shut()
        about = fingerprint.digest(_host_about(places))
        if (found.label, found.about) == (label, about):
            return
        known: tuple[Host, ...] | None = None
        if before is not None and balancer_rules.digest(before) == found.label:
            known = mesh_rules.on_addresses(before.hosts, places)
        if not found.label or found.about != about:
            self._run(mesh_rules.host_whole(hosts, links, shut=self._shut))
            known = None
        else:
            self._run(found.lifted(mesh_rules.TABLE) + mesh_rules.host_change(hosts, known))
        if links.outer6:
            ipv6.begin()
            about = fingerprint.digest(_host_about(places))
        if known is None or set(known) != set(hosts):
            _cut_outer(hosts, links)
        self._left[self._host] = fingerprint.write(NAME, HOST_MAPS, label, about)

    def _clear(self) -> None:
        network_id = inside(self._host, veth.found)
        space = self._namespace(network_id) if network_id else ""
        inside(self._host, self._clear_host)
        inside(self._host, veth.docker_forget)
        if space and os.path.exists(space):
            inside(space, self._clear_table, MAPS)
        inside(self._host, veth.remove)

    def _clear_host(self) -> None:
        if self._shut or veth.shut() or SHUT in fingerprint.read(NAME, HOST_MAPS).chains:
            ipv6.close()
            self._shut = False
        self._clear_table(HOST_MAPS)

    def _clear_table(self, maps: tuple[str, ...]) -> None:
        if fingerprint.read(NAME, maps).chains:
            self._run(f"delete table {mesh_rules.TABLE}\n")


def _host_seen(left: fingerprint.Seal | None, interfaces: tuple[str, ...]) -> tuple[str, str, bool]:
    """(network, label of the host's rules, whether Docker's chain lacks ours)."""
    network_id, found = veth.found(), fingerprint.read(NAME, HOST_MAPS, left)
    about = _host_about(routes.of_interfaces(interfaces))
    label = found.label if found.label and found.about == fingerprint.digest(about) else ""
    return network_id, label, bool(label and veth.docker_lacks())


def _untold_holds() -> bool:
    """Whether that is as it should be of whose changes the kernel does not tell."""
    return routes.switch(f"ipv4/conf/{OUTER}/route_localnet") == "1" and not veth.docker_lacks(untold=True)


def _inner_seen(left: fingerprint.Seal | None) -> str:
    found = fingerprint.read(NAME, MAPS, left)
    return found.label if found.label and found.about == fingerprint.digest(_inner_about()) else ""


def _host_about(places: Mapping[str, tuple[str, ...]]) -> tuple[object, ...]:
    return (mesh_rules.HOST_FORM, _link(OUTER), *(routes.switch(path) for path in (
        f"ipv4/conf/{OUTER}/route_localnet", f"ipv4/conf/{OUTER}/rp_filter", "ipv4/ip_forward")),
        *ipv6.about(), *places.items())  # fmt: skip


def _inner_about() -> tuple[object, ...]:
    """Of links that speak for the mesh only: the bridge's ports come and go with containers. The pair's end
    has a link-local address of the kernel's, which comes some time after the link is up; others' are ours."""
    defaults = [one for family in routes.families() for one in routes.routes(family) if not one.destination]
    found = routes.addresses()
    speaking = {one.link for one in found if not one.address.startswith("fe80:")}
    names = [name for number, name in socket.if_nameindex() if number in speaking]
    end = veth.link(INNER)
    given = {one for one in found if end and one.link == end.number and one.address.startswith("fe80:")}
    places = sorted(one for one in found if one.link in speaking and one not in given)
    return (_link(INNER), defaults, [routes.sent_out(name) for name in names], places,
            routes.switch("ipv4/ip_forward"),
            routes.switch("ipv6/conf/all/forwarding"),
            [routes.switch(f"ipv4/conf/{name}/rp_filter") for name in ("all", *names)])  # fmt: skip


def _link(name: str) -> tuple[object, ...]:
    """A link and its addresses, () where there is none."""
    link = veth.link(name)
    if link is None:
        return ()
    return (
        link,
        sorted(
            one
            for one in routes.addresses()
            if one.link == link.number and not one.address.startswith("fe80:")
        ),
    )


def _cut_inner(table: MeshTable, links: Pair) -> None:
    """End flows that do not go where the table says."""
    wanted = {(_NUMBERS.get(port.protocol, 0), port.published): port.places() for port in table.ports}

    def astray(flow: conntrack.Flow) -> bool:
        if flow.target not in {links.inner, links.inner6}:
            return False
        return wanted.get((flow.protocol, flow.port), {}).get(flow.backend) != flow.backend_port

    conntrack.cut(astray)


def _cut_outer(hosts: Iterable[Host], links: Pair) -> None:
    """End flows into the mesh by ports that are not published, and past it by ports that are."""
    published = {(_NUMBERS.get(protocol, 0), port, address) for protocol, port, address in hosts}
    own = {one.address for one in routes.addresses()}

    def astray(flow: conntrack.Flow) -> bool:
        entered = flow.backend in {links.inner, links.inner6}
        wanted = bool(published & {(flow.protocol, flow.port, ""), (flow.protocol, flow.port, flow.target)})
        return entered != wanted and (entered or flow.target in own)

    conntrack.cut(astray)
