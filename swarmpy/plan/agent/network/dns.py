"""DNS service discovery: resolves a container's queries from the tables of its networks.

As in Docker:

- A service name or alias resolves to the VIP, or to the serving tasks with dnsrr or without a VIP.
- `tasks.NAME` always resolves to the serving tasks.
- A container name or hostname resolves to the container.
- `NAME.NETWORK` resolves NAME in that network.

A service of the client's own stack comes before any other with that name. So does its container before
other containers. A hostname that came with a volume has not passed admission, so no other stack resolves it.

The ingress network joins unrelated stacks, so it has no names. Unless it is isolated, it still has those
without a dot, which cannot pass for a domain.

As an extension, `SLOT.SERVICE` resolves to the task in that slot. So does the name that Compose gives its
container, unless the name has another meaning. Unknown names are forwarded upstream, unless all of the
client's networks are internal, or it is isolated.
"""

from collections.abc import Iterable, Mapping
from functools import cached_property, partial
from ipaddress import ip_address

from swarmpy.model.messages import AssignedTask
from swarmpy.model.network.addressing import in_subnet
from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery
from swarmpy.model.network.tables import Endpoint, NetworkTable, ServiceEntry, compose_name
from swarmpy.model.specs import template_view
from swarmpy.plan.allocator.pools import canonical

TTL = 5
"""TTL in seconds. Docker's 600 makes caching clients keep connecting to tasks that are gone."""


class _Zone:
    """The DNS names of one network.

    Indexes are built lazily: with thousands of tasks, building all of them would delay the first answer after
    a change.
    """

    def __init__(self, table: NetworkTable) -> None:
        self.table = table

    @cached_property
    def clients(self) -> dict[str, Endpoint]:
        """Endpoints by address."""
        return {address: endpoint for endpoint in self.table.endpoints for address in endpoint.addresses}

    @cached_property
    def endpoints(self) -> frozenset[str]:
        """The IDs of all endpoints."""
        return frozenset(endpoint.id for endpoint in self.table.endpoints)

    @cached_property
    def stacks(self) -> dict[str, str]:
        """The stack of each service, by its ID."""
        return {entry.id: entry.stack for entry in self.table.services}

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

    def find(self, name: str, stack: str) -> list[str] | None:
        """Return the addresses of a service or container for a client of `stack`, or None."""
        found = self.find_service(name)
        if found is None:
            found = self.find_container(name, stack)
        return self.find_container(name) if found is None else found

    def find_service(self, name: str) -> list[str] | None:
        """Return the addresses for a service name or `tasks.NAME`, or None."""
        entries = self._services.get(name.removeprefix("tasks."))
        return None if entries is None else self._service_addresses(name, entries)

    def find_in_stack(self, name: str, stack: str) -> list[str] | None:
        """Like `find_service`, but only if a service of `stack` has the name.

        If the name is that service's name in the stack file, only the stack's own service answers. Any other
        alias resolves to all services that have it, because stacks may share an alias on purpose.
        """
        alias = name.removeprefix("tasks.")
        entries = self._services.get(alias, [])
        own = [entry for entry in entries if entry.stack == stack]
        if not own:
            return None
        named = any(entry.name.lower() == f"{stack.lower()}_{alias}" for entry in own)
        return self._service_addresses(name, own if named else entries)

    def _service_addresses(self, name: str, entries: Iterable[ServiceEntry]) -> list[str]:
        if name.startswith("tasks."):
            return self._serving_addresses(entries)
        return [address for entry in entries for address in entry.vips or self._serving_addresses([entry])]

    def find_container(self, name: str, stack: str = "") -> list[str] | None:
        """Return the addresses for a container name, or None. With `stack`, only its containers count."""
        containers = self._containers.get(name, [])
        if stack:
            containers = [one for one in containers if self.stacks.get(one.service_id) == stack]
        else:
            containers = [one for one in containers if not self._is_private(one, name)]
        if not containers or name.startswith("tasks."):
            return None
        # Prefer a slot's serving task: during an update, the other may have no container.
        serving_slots = {
            (container.service_id, container.slot) for container in containers if container.serving
        }
        return [
            address
            for container in containers
            if container.serving or (container.service_id, container.slot) not in serving_slots
            for address in container.addresses
        ]

    def _is_private(self, container: Endpoint, name: str) -> bool:
        """Return whether `name` is a hostname that only the container's own stack may resolve.

        A service outside any stack has no private names, because only admins create such services.
        """
        is_private = container.has_private_hostname and name == container.hostname
        return is_private and bool(self.stacks.get(container.service_id))

    def slot_names(self, name: str) -> set[str]:
        """Return `SLOT.SERVICE` for each slot whose container Compose would call `name`."""
        slot = name.rpartition("-")[2]
        if not slot.isdecimal() or self.table.ingress:
            return set()
        return {
            f"{slot}.{entry.name.lower()}"
            for entry in self.table.services
            if entry.stack and compose_name(entry.stack, entry.name, slot) == name
        }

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
    """Return each task's custom DNS servers by task ID, or () where the Engine's resolver has them."""
    found: dict[str, tuple[str, ...]] = {}
    for task in tasks:
        dns = template_view(task.template).container.dns_config
        if dns is not None and dns.nameservers:
            zones = [tables[offset.network_id] for offset in task.networks if offset.network_id in tables]
            # No DNS server is on the ingress network, but an external one may fall within its subnet.
            subnets = [subnet for zone in zones if not zone.ingress for subnet in zone.subnets]
            found[task.id] = () if fallback_servers(dns.nameservers, subnets) else dns.nameservers
    return found


def fallback_servers(servers: Iterable[str], subnets: Iterable[str]) -> tuple[str, ...]:
    """Return the user's DNS servers for the Engine's resolver to query after ours, from the container.

    This is needed only if a server lies in one of `subnets`, which the node cannot reach. Otherwise return
    (), and our server forwards to all of them. IPv6 servers are omitted: the Engine leaves those to the
    container, which might query them before ours.
    """
    found = tuple(item for item in map(canonical, servers) if item and ":" not in item)
    return found if any(in_subnet(item, subnet) for subnet in subnets for item in found) else ()


class Resolver:
    """Answers DNS queries from a fixed set of network tables."""

    def __init__(self, tables: Mapping[str, NetworkTable], upstreams: Mapping[str, tuple[str, ...]]) -> None:
        """`upstreams` maps task and standalone container IDs to their custom DNS servers.

        An empty tuple means that the Engine's resolver has those servers and queries them after ours.
        """
        ordered = sorted(tables.values(), key=lambda item: (item.ingress, item.name))
        self._zones = {item.id: _Zone(item) for item in ordered}
        self._upstreams = upstreams

    def answer(self, query: DnsQuery) -> DnsAnswer:
        """Answer one query."""
        origin = self._zones.get(query.network_id)
        if origin is None:
            return DnsAnswer(refused=True)
        client = origin.clients.get(query.client)
        zones = [origin]
        if client is not None:
            zones = [zone for zone in self._zones.values() if client.id in zone.endpoints]
        if query.kind == "PTR":
            return self._reverse(zones, query.name, client)
        stack = origin.stacks.get(client.service_id, "") if client is not None else ""
        found = _search_stack(zones, query.name, stack)
        if found is None:
            found = _search(zones, query.name, stack)
        if found is None:
            found = _search_compose_name(zones, query.name)
        if found is None:
            return self._answer_unknown(zones, client)
        want_ipv6 = {"A": False, "AAAA": True}.get(query.kind)
        addresses = (
            tuple(item for item in found if (":" in item) == want_ipv6) if want_ipv6 is not None else ()
        )
        return DnsAnswer(addresses=tuple(dict.fromkeys(addresses)), ttl=TTL)

    def _answer_unknown(self, zones: list[_Zone], client: Endpoint | None) -> DnsAnswer:
        if client is not None and client.internal:
            return DnsAnswer(refused=True)
        servers = self._upstreams.get(client.id) if client is not None else None
        if servers == ():
            return DnsAnswer(passed=True)
        if all(zone.table.internal for zone in zones):
            return DnsAnswer(refused=True)
        return DnsAnswer(forward=True, upstream=servers or ())

    def _reverse(self, zones: list[_Zone], name: str, client: Endpoint | None) -> DnsAnswer:
        address = _parse_reverse_name(name)
        for zone in (zone for zone in zones if not zone.table.isolated):
            endpoint = zone.clients.get(address)
            if endpoint is not None:
                return DnsAnswer(name=f"{endpoint.name}.{zone.table.name}", ttl=TTL)
            for entry in zone.table.services:
                if address in entry.vips:
                    return DnsAnswer(name=f"{entry.name}.{zone.table.name}", ttl=TTL)
        return self._answer_unknown(zones, client)


def _search_stack(zones: list[_Zone], name: str, stack: str) -> list[str] | None:
    """Return the addresses from the first network on which a service of `stack` has `name`, or None."""
    if not stack:
        return None
    answers = (zone.find_in_stack(name, stack) for zone in zones if not zone.table.ingress)
    return next((found for found in answers if found is not None), None)


def _search(zones: list[_Zone], name: str, stack: str) -> list[str] | None:
    """Return the addresses from the first network that has `name`, then try it as `NAME.NETWORK`.

    Services on any network take precedence over containers, whose names are chosen by the user who runs them.
    The ingress network is searched last.
    """
    zones = [zone for zone in zones if not zone.table.ingress or not (zone.table.isolated or "." in name)]
    find_own = partial(_Zone.find_container, stack=stack)
    for ingress in (False, True):
        for find in (_Zone.find_service, find_own, _Zone.find_container):
            for zone in zones:
                found = find(zone, name) if zone.table.ingress is ingress else None
                if found is not None:
                    return found
    for zone in zones:
        suffix = "." + zone.table.name.lower()
        if name.endswith(suffix):
            found = zone.find(name.removesuffix(suffix), stack)
            if found is not None:
                return found
    return None


def _search_compose_name(zones: list[_Zone], name: str) -> list[str] | None:
    """Return the addresses for `STACK-KEY-SLOT`, or None. Two stacks can spell the same name, as `a` with the
    service `b-c` and `a-b` with `c` do. Neither then gets the other's clients.
    """
    name, dot, network = name.partition(".")
    if dot:  # `NAME.NETWORK`, which a client with `ndots` asks for
        zones = [zone for zone in zones if zone.table.name.lower() == network]
    meanings = {slot_name for zone in zones for slot_name in zone.slot_names(name)}
    if len(meanings) != 1:
        return None
    slot_name = meanings.pop()
    answers = (zone.find_container(slot_name) for zone in zones if not zone.table.ingress)
    return next(filter(None, answers), None)


def _parse_reverse_name(name: str) -> str:
    """Return the address for a name under in-addr.arpa or ip6.arpa, or "" if it is invalid."""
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
