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

from swarmpy.model.addressing import in_subnet
from swarmpy.model.dataplane import DnsAnswer, DnsQuery
from swarmpy.model.messages import AssignedTask
from swarmpy.model.network_tables import Endpoint, NetworkTable, ServiceEntry
from swarmpy.model.specs import template_view
from swarmpy.plan.allocator.pools import canonical

TTL = 5
"""Seconds for which a client may keep an answer: Docker says 600, and clients that believed it went on
asking tasks that were gone."""


class _Zone:
    """The names of one network. Each index is made for the first question that needs it: with thousands of
    tasks the first answer after a change would else wait for those that it does not."""

    def __init__(self, table: NetworkTable) -> None:
        self.table = table

    @cached_property
    def clients(self) -> dict[str, Endpoint]:
        """Endpoints by address."""
        return {address: endpoint for endpoint in self.table.endpoints for address in endpoint.addresses}

    @cached_property
    def endpoints(self) -> frozenset[str]:
        """The ids of all endpoints."""
        return frozenset(endpoint.id for endpoint in self.table.endpoints)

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
        for endpoint in self.table.endpoints:
            if endpoint.serving:
                found.setdefault(endpoint.service_id, []).append(endpoint)
        return found

    @cached_property
    def _containers(self) -> dict[str, list[Endpoint]]:
        found: dict[str, list[Endpoint]] = {}
        services = {entry.id: entry.name for entry in self.table.services}
        for endpoint in self.table.endpoints:
            names = {
                endpoint.name,
                endpoint.hostname,
                endpoint.id,
                *(() if endpoint.service_id else endpoint.aliases),
            }
            if endpoint.service_id in services and endpoint.slot:
                names.add(f"{endpoint.slot}.{services[endpoint.service_id]}")
            for name in names - {""}:
                found.setdefault(name.lower(), []).append(endpoint)
        return found

    def find(self, name: str) -> list[str] | None:
        """All addresses of a name; None where the network does not know it."""
        found = self.find_service(name)
        return self.find_container(name) if found is None else found

    def find_service(self, name: str) -> list[str] | None:
        """Those of a service by its name, or of its tasks."""
        if name.startswith("tasks."):
            entries = self._services.get(name.removeprefix("tasks."))
            return None if entries is None else self._serving_addresses(entries)
        entries = self._services.get(name)
        if entries is None:
            return None
        return [address for entry in entries for address in entry.vips or self._serving_addresses([entry])]

    def find_container(self, name: str) -> list[str] | None:
        """Those of containers by a name of their own."""
        containers = self._containers.get(name)
        if containers is None or name.startswith("tasks."):
            return None
        # Of a slot's tasks the one in traffic: in an update, another has no container yet, or none any more.
        serving_slots = {
            (container.service_id, container.slot) for container in containers if container.serving
        }
        return [
            address for container in containers if container.serving or (container.service_id, container.slot) not in serving_slots
            for address in container.addresses
        ]  # fmt: skip

    def _serving_addresses(self, entries: Iterable[ServiceEntry]) -> list[str]:
        return [
            address
            for entry in entries
            for item in self._tasks.get(entry.id, ())
            for address in item.addresses
        ]


def upstreams(
    tasks: Iterable[AssignedTask], tables: Mapping[str, NetworkTable]
) -> dict[str, tuple[str, ...]]:
    """The name servers that tasks asked for, by task id; () where the Engine's resolver was told of them."""
    found: dict[str, tuple[str, ...]] = {}
    for task in tasks:
        dns = template_view(task.template).container.dns_config
        if dns is not None and dns.nameservers:
            zones = [tables[offset.network_id] for offset in task.networks if offset.network_id in tables]
            # Nobody's name server is in the ingress network, but an office's may have an address of it.
            subnets = [subnet for zone in zones if not zone.ingress for subnet in zone.subnets]
            found[task.id] = () if fallback_servers(dns.nameservers, subnets) else dns.nameservers
    return found


def fallback_servers(servers: Iterable[str], subnets: Iterable[str]) -> tuple[str, ...]:
    """The user's name servers that the Engine's resolver is to ask after ours, from within the container: the
    node does not reach one that lies in the container's networks. () where none does: then we ask them all.
    None with IPv6 addresses, as the Engine leaves these to the container, which may ask them before us."""
    found = tuple(item for item in map(canonical, servers) if item and ":" not in item)
    return found if any(in_subnet(item, subnet) for subnet in subnets for item in found) else ()


class Resolver:
    """Answers questions by the tables given."""

    def __init__(self, tables: Mapping[str, NetworkTable], upstreams: Mapping[str, tuple[str, ...]]) -> None:
        """`upstreams`: the name servers that a container asked for, by its task's or guest's id; () where the
        Engine's resolver was told of them when it was made: it asks them after us."""
        ordered = sorted(tables.values(), key=lambda item: (item.ingress, item.name))
        self._zones = {item.id: _Zone(item) for item in ordered}
        self._upstreams = upstreams

    def answer(self, query: DnsQuery) -> DnsAnswer:
        """The answer to one question."""
        origin = self._zones.get(query.network_id)
        if origin is None:
            return DnsAnswer(refused=True)
        client = origin.clients.get(query.client)
        zones = [origin]
        if client is not None:
            zones = [zone for zone in self._zones.values() if client.id in zone.endpoints]
        if query.kind == "PTR":
            return self._reverse(zones, query.name, client)
        found = _search(zones, query.name)
        if found is None:
            return self._answer_unknown(zones, client)
        want_ipv6 = {"A": False, "AAAA": True}.get(query.kind)
        addresses = (
            tuple(item for item in found if (":" in item) == want_ipv6) if want_ipv6 is not None else ()
        )
        return DnsAnswer(addresses=tuple(dict.fromkeys(addresses)), ttl=TTL)

    def _answer_unknown(self, zones: list[_Zone], client: Endpoint | None) -> DnsAnswer:
        servers = self._upstreams.get(client.id) if client is not None else None
        if servers == ():
            return DnsAnswer(passed=True)
        if all(zone.table.internal for zone in zones):
            return DnsAnswer(refused=True)
        return DnsAnswer(forward=True, upstream=servers or ())

    def _reverse(self, zones: list[_Zone], name: str, client: Endpoint | None) -> DnsAnswer:
        address = _parse_reverse_name(name)
        for zone in zones:
            endpoint = zone.clients.get(address)
            if endpoint is not None:
                return DnsAnswer(name=f"{endpoint.name}.{zone.table.name}", ttl=TTL)
            for entry in zone.table.services:
                if address in entry.vips:
                    return DnsAnswer(name=f"{entry.name}.{zone.table.name}", ttl=TTL)
        return self._answer_unknown(zones, client)


def _search(zones: list[_Zone], name: str) -> list[str] | None:
    """The first network that knows the name answers; then `NAME.NETWORK` is tried. No container hides a
    service of another network, as whoever runs it chooses its names; but the ingress network comes last."""
    for ingress in (False, True):
        for find in (_Zone.find_service, _Zone.find_container):
            for zone in zones:
                found = find(zone, name) if zone.table.ingress is ingress else None
                if found is not None:
                    return found
    for zone in zones:
        suffix = "." + zone.table.name.lower()
        if name.endswith(suffix):
            found = zone.find(name.removesuffix(suffix))
            if found is not None:
                return found
    return None


def _parse_reverse_name(name: str) -> str:
    """The address that a name below in-addr.arpa or ip6.arpa stands for, "" for none."""
    labels = name.split(".")
    if labels[-2:] == ["in-addr", "arpa"] and len(labels) == 6:
        text = ".".join(reversed(labels[:4]))
    elif labels[-2:] == ["ip6", "arpa"] and len(labels) == 34:
        digits = "".join(reversed(labels[:32]))
        text = ":".join(digits[offset : offset + 4] for offset in range(0, 32, 4))
    else:
        return ""
    try:
        return str(ip_address(text))
    except ValueError:
        return ""
