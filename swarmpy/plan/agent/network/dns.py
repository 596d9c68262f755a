"""Names: what a container's question for a name is answered, by the tables of its networks.

Docker's rules: a service's name or alias is its virtual address (with dnsrr, or without one, the addresses of
its serving tasks); `tasks.NAME` always the tasks'; a container's name or host name its own address;
`NAME.NETWORK` the same in that network. Beyond Docker: `SLOT.SERVICE` is the task in that slot. A name that
is known nowhere is asked of others, unless the client has no way out.
What does not belong here: the protocol (adapters/dns).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cached_property
from ipaddress import ip_address

from swarmpy.model.addressing import inside
from swarmpy.model.dataplane import Answer, Question
from swarmpy.model.messages import Assigned
from swarmpy.model.network_tables import Endpoint, NetworkTable, ServiceEntry
from swarmpy.model.specs import template_view
from swarmpy.plan.allocator.pools import canonical

TTL = 5
"""Seconds for which a client may keep an answer: Docker says 600, and clients that believed it went on
asking tasks that were gone."""


class _Names:
    """The names of one network. Each index is made for the first question that needs it: with thousands of
    tasks the first answer after a change would else wait for those that it does not."""

    def __init__(self, table: NetworkTable) -> None:
        self.table = table

    @cached_property
    def clients(self) -> dict[str, Endpoint]:
        """Endpoints by address."""
        return {address: one for one in self.table.endpoints for address in one.addresses}

    @cached_property
    def endpoints(self) -> frozenset[str]:
        """The ids of all endpoints."""
        return frozenset(one.id for one in self.table.endpoints)

    @cached_property
    def _services(self) -> dict[str, list[ServiceEntry]]:
        found: dict[str, list[ServiceEntry]] = {}
        for entry in self.table.services:
            for name in {entry.name, *entry.aliases}:
                found.setdefault(name.lower(), []).append(entry)
        return found

    @cached_property
    def _tasks(self) -> dict[str, list[Endpoint]]:
        found: dict[str, list[Endpoint]] = {}
        for one in self.table.endpoints:
            if one.serving:
                found.setdefault(one.service_id, []).append(one)
        return found

    @cached_property
    def _containers(self) -> dict[str, list[Endpoint]]:
        found: dict[str, list[Endpoint]] = {}
        services = {entry.id: entry.name for entry in self.table.services}
        for one in self.table.endpoints:
            names = {one.name, one.hostname, one.id, *(() if one.service_id else one.aliases)}
            if one.service_id in services and one.slot:
                names.add(f"{one.slot}.{services[one.service_id]}")
            for name in names - {""}:
                found.setdefault(name.lower(), []).append(one)
        return found

    def find(self, name: str) -> list[str] | None:
        """All addresses of a name; None where the network does not know it."""
        found = self.service(name)
        return self.container(name) if found is None else found

    def service(self, name: str) -> list[str] | None:
        """Those of a service by its name, or of its tasks."""
        if name.startswith("tasks."):
            entries = self._services.get(name.removeprefix("tasks."))
            return None if entries is None else self._serving(entries)
        entries = self._services.get(name)
        if entries is None:
            return None
        return [address for entry in entries for address in entry.vips or self._serving([entry])]

    def container(self, name: str) -> list[str] | None:
        """Those of containers by a name of their own."""
        containers = self._containers.get(name)
        if containers is None or name.startswith("tasks."):
            return None
        # Of a slot's tasks the one in traffic: in an update, another has no container yet, or none any more.
        served = {(one.service_id, one.slot) for one in containers if one.serving}
        return [
            address for one in containers if one.serving or (one.service_id, one.slot) not in served
            for address in one.addresses
        ]  # fmt: skip

    def _serving(self, entries: Iterable[ServiceEntry]) -> list[str]:
        return [
            address for entry in entries for one in self._tasks.get(entry.id, ()) for address in one.addresses
        ]


def upstreams(tasks: Iterable[Assigned], tables: Mapping[str, NetworkTable]) -> dict[str, tuple[str, ...]]:
    """The name servers that tasks asked for, by task id; () where the Engine's resolver was told of them."""
    found: dict[str, tuple[str, ...]] = {}
    for one in tasks:
        dns = template_view(one.template).container.dns_config
        if dns is not None and dns.nameservers:
            homes = [tables[place.network_id] for place in one.networks if place.network_id in tables]
            # Nobody's name server is in the ingress network, but an office's may have an address of it.
            subnets = [subnet for home in homes if not home.ingress for subnet in home.subnets]
            found[one.id] = () if behind(dns.nameservers, subnets) else dns.nameservers
    return found


def behind(servers: Iterable[str], subnets: Iterable[str]) -> tuple[str, ...]:
    """The user's name servers that the Engine's resolver is to ask after ours, from within the container: the
    node does not reach one that lies in the container's networks. () where none does: then we ask them all.
    None with IPv6 addresses, as the Engine leaves these to the container, which may ask them before us."""
    found = tuple(one for one in map(canonical, servers) if one and ":" not in one)
    return found if any(inside(one, subnet) for subnet in subnets for one in found) else ()


class Resolver:
    """Answers questions by the tables given."""

    def __init__(self, tables: Mapping[str, NetworkTable], upstreams: Mapping[str, tuple[str, ...]]) -> None:
        """`upstreams`: the name servers that a container asked for, by its task's or guest's id; () where the
        Engine's resolver was told of them when it was made: it asks them after us."""
        ordered = sorted(tables.values(), key=lambda one: (one.ingress, one.name))
        self._networks = {one.id: _Names(one) for one in ordered}
        self._upstreams = upstreams

    def answer(self, question: Question) -> Answer:
        """The answer to one question."""
        here = self._networks.get(question.network_id)
        if here is None:
            return Answer(refused=True)
        client = here.clients.get(question.client)
        homes = [here]
        if client is not None:
            homes = [one for one in self._networks.values() if client.id in one.endpoints]
        if question.kind == "PTR":
            return self._reverse(homes, question.name, client)
        found = _search(homes, question.name)
        if found is None:
            return self._elsewhere(homes, client)
        wanted = {"A": False, "AAAA": True}.get(question.kind)
        addresses = tuple(one for one in found if (":" in one) == wanted) if wanted is not None else ()
        return Answer(addresses=tuple(dict.fromkeys(addresses)), ttl=TTL)

    def _elsewhere(self, homes: list[_Names], client: Endpoint | None) -> Answer:
        servers = self._upstreams.get(client.id) if client is not None else None
        if servers == ():
            return Answer(passed=True)
        if all(home.table.internal for home in homes):
            return Answer(refused=True)
        return Answer(forward=True, upstream=servers or ())

    def _reverse(self, homes: list[_Names], name: str, client: Endpoint | None) -> Answer:
        address = _reversed(name)
        for home in homes:
            endpoint = home.clients.get(address)
            if endpoint is not None:
                return Answer(name=f"{endpoint.name}.{home.table.name}", ttl=TTL)
            for entry in home.table.services:
                if address in entry.vips:
                    return Answer(name=f"{entry.name}.{home.table.name}", ttl=TTL)
        return self._elsewhere(homes, client)


def _search(homes: list[_Names], name: str) -> list[str] | None:
    """The first network that knows the name answers; then `NAME.NETWORK` is tried. No container hides a
    service of another network, as whoever runs it chooses its names; but the ingress network comes last."""
    for mesh in (False, True):
        for find in (_Names.service, _Names.container):
            for home in homes:
                found = find(home, name) if home.table.ingress is mesh else None
                if found is not None:
                    return found
    for home in homes:
        suffix = "." + home.table.name.lower()
        if name.endswith(suffix):
            found = home.find(name.removesuffix(suffix))
            if found is not None:
                return found
    return None


def _reversed(name: str) -> str:
    """The address that a name below in-addr.arpa or ip6.arpa stands for, "" for none."""
    labels = name.split(".")
    if labels[-2:] == ["in-addr", "arpa"] and len(labels) == 6:
        text = ".".join(reversed(labels[:4]))
    elif labels[-2:] == ["ip6", "arpa"] and len(labels) == 34:
        digits = "".join(reversed(labels[:32]))
        text = ":".join(digits[place : place + 4] for place in range(0, 32, 4))
    else:
        return ""
    try:
        return str(ip_address(text))
    except ValueError:
        return ""
