"""What is wrong with the records of DNS names, according to the status that the leader has stored."""

from collections.abc import Iterator, Mapping

from swarmpy.features.addresses.plan.dns_nodes import eligible_nodes, is_leaving
from swarmpy.features.addresses.plan.dns_sets import TYPES, type_of
from swarmpy.features.addresses.plan.public_addresses import SET_LABEL
from swarmpy.model.dns_records import DnsRecords
from swarmpy.model.objects import Address, Node
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import Facts, Problem, Severity

_OPEN_PORTS = f"let the managers reach the routes' ports there, or correct the address with '{SET_LABEL}'"


def why_unserved(records: DnsRecords, nodes: Mapping[str, Node]) -> str:
    """Return why visitors, or those with one IP version, reach no node that serves. Otherwise return ""."""
    if records.published is None:
        return ""
    owned = set(records.published).intersection(records.owned)
    if not owned:
        return "no eligible node passes its health check at a public address"
    serving = (owned & nodes.keys()).difference(records.failing)
    for kind in TYPES:
        addresses = sorted(address for address in owned if type_of(address) == kind)
        if addresses and serving.isdisjoint(addresses):
            return f"its {kind} records still hold {', '.join(addresses)}, where no eligible node serves"
    return ""


def dns_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the problems of the names that the cluster maintains."""
    for name in facts.state.addresses:
        if name.dns is not None and not name.suspended:
            yield from _problems(facts, name, name.dns)


def _problems(facts: Facts, name: Address, records: DnsRecords) -> Iterator[Problem]:
    def problem(topic: str, severity: Severity, label: str, detail: str, fix: str) -> Problem:
        subject = f"{name.id}/{topic}"
        return Problem(
            kind="dns",
            subject=subject,
            name=name.name,
            severity=severity,
            label=label,
            detail=detail,
            fix=fix,
        )

    nodes = eligible_nodes(facts.state, name)
    published = set(records.published or ())
    if records.error:
        fix = "check the provider and the secret of --acme-dns-secret"
        if dead := ", ".join(sorted(published.intersection(records.failing))):
            yield problem("provider", "critical", f"Cannot withdraw {dead}", records.error, fix)
        else:
            yield problem("provider", "warning", "Records not maintained", records.error, fix)
    elif reason := why_unserved(records, nodes):
        fix = f"bring a node back, or give another a public address with '{SET_LABEL}'"
        yield problem("unserved", "critical", "No node serves", reason, fix)
    if foreign := ", ".join(sorted(published.difference(records.owned))):
        detail = f"it also leads to {foreign}, which the cluster will never withdraw"
        fix = f"remove that at the provider, or if it is a node's, run '{SET_LABEL}'"
        yield problem("foreign", "warning", "Unmanaged records", detail, fix)
    for address in records.failing:
        node = nodes.get(address)
        if node and is_reachable(node) and not is_leaving(facts.now, node):
            # Behind NAT, many machines cannot reach their own public address.
            severity: Severity = "note" if node.id == facts.leader else "warning"
            detail = f"{node.hostname} is up, but fails the leader's health check at {address}"
            yield problem(address, severity, "Node left out", detail, _OPEN_PORTS)
    if unprobed := ", ".join(sorted(published.intersection(records.unprobed))):
        detail = f"the leader gets no answer from {unprobed}, so it goes by the nodes' states alone"
        yield problem("unprobed", "note", "Health not checked", detail, _OPEN_PORTS)
