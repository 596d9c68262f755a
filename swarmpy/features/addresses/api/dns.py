"""The API's checks and descriptions of DNS names."""

from collections.abc import Mapping

from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.render import Json, timestamp
from swarmpy.features.addresses.api.method import NewAddress
from swarmpy.features.addresses.plan import dns_nodes
from swarmpy.features.addresses.plan.admission import matching_nodes
from swarmpy.features.addresses.plan.dns_admission import require_provider
from swarmpy.features.addresses.plan.dns_problems import why_unserved
from swarmpy.features.addresses.plan.dns_sets import RecordSets, type_of
from swarmpy.features.addresses.plan.public_addresses import LABEL, SET_LABEL, public_addresses
from swarmpy.features.addresses.port.dns import Dns, DnsError
from swarmpy.model.dns_records import DEFAULT_TTL, DnsRecords
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels.routes import parse_host
from swarmpy.model.objects import Address, Node
from swarmpy.state.cluster_state import ClusterState

MAX_TTL = 3600


class DnsNames:
    """Implements `Method`."""

    def __init__(self, context: ApiContext, dns: Dns) -> None:
        self._context = context
        self._dns = dns

    def parse(self, new: NewAddress) -> Address:
        """Return the name, whose records are still unknown."""
        if new.address.replace(".", "").isdigit():
            raise InvalidArgument(f"{new.address} is not a DNS name: leave out --dns for a floating address")
        try:
            name = parse_host(new.address)
        except ValueError as error:
            raise InvalidArgument(str(error)) from None
        ttl = DEFAULT_TTL if new.ttl is None else new.ttl
        if not 1 <= ttl <= MAX_TTL:
            raise InvalidArgument(f"invalid TTL {ttl}: give 1 to {MAX_TTL} seconds")
        return Address(
            id=self._context.new_id(), name=name, constraints=new.constraints, dns=DnsRecords(ttl=ttl)
        )

    async def prepare(self, state: ClusterState, address: Address) -> tuple[Address, list[str]]:
        """Check that there is something to publish, and that the provider lists the name's records."""
        provider = require_provider(state, address.name)
        if not dns_nodes.eligible_nodes(state, address):
            raise FailedPrecondition(
                "no eligible node has a public address, and private ones are published only on request: "
                f"give each node the address at which visitors reach it, with '{SET_LABEL}'"
            )
        try:
            sets = await self._dns.read(provider, address.name)
        except DnsError as error:
            raise HttpError(502, str(error)) from None
        return address, _warnings(state, address, sets)

    def describe(self, state: ClusterState, address: Address) -> Json:
        """Add the TTL, and each address that is published or may still be cached."""
        records = address.dns
        assert records is not None
        eligible = dns_nodes.eligible_nodes(state, address)
        nodes = dns_nodes.known_nodes(state)
        published = records.published or ()
        error = records.error or why_unserved(records, eligible)
        status = "pending" if records.published is None else "ok"
        now = max(self._context.clock.now(), state.at)
        serving = {one for one, node in eligible.items() if not dns_nodes.is_leaving(now, node)}
        serving.difference_update(records.failing)
        return {
            "status": "failing" if error else status,
            "nodes": sorted({nodes[one].hostname for one in published if one in nodes}),
            "error": error,
            "ttl": records.ttl,
            "records": [
                _record(one, records, nodes, serving) for one in sorted({*published, *records.owned})
            ],
        }


def _record(address: str, records: DnsRecords, nodes: Mapping[str, Node], serving: set[str]) -> Json:
    cached_until = records.withdrawn.get(address)
    return {
        "address": address,
        "node_id": nodes[address].id if address in nodes else "",
        "owned": address in records.owned,
        "replaceable": any(type_of(other) == type_of(address) for other in serving - {address}),
        "cached_until": timestamp(cached_until) if cached_until else None,
    }


def _warnings(state: ClusterState, address: Address, sets: RecordSets) -> list[str]:
    assert address.dns is not None
    warnings = []
    unlabelled = (node for node in matching_nodes(state, address) if LABEL not in node.view.labels)
    if private := ", ".join(node.hostname for node in unlabelled if not public_addresses(node)):
        warnings.append(f"nodes without a public address are left out: {private}. Set one with '{SET_LABEL}'")
    known = {*dns_nodes.known_nodes(state), *address.dns.owned}
    for kind, current in sets.items():
        if foreign := ", ".join(sorted(current.addresses - known)):
            warnings.append(
                f"{address.name} also leads to {foreign}, which is no node's public address and stays until "
                "you remove it at the provider"
            )
        if current.ttl and current.ttl > address.dns.ttl:
            warnings.append(f"resolvers may keep the present {kind} records for another {current.ttl} s")
    return warnings
