"""The node's network planner: compares the tables with the kernel's state and returns actions.

Pure and level-triggered, so it repairs any difference regardless of its cause. Actions are ordered so that a
new destination is reachable before anything refers to it, and nothing refers to one that is being removed.
"""

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field
from functools import cached_property

from swarmpy.model.network.dataplane import Link, MeshTable, Neighbor, ObservedLink, SandboxTable
from swarmpy.model.network.tables import NetworkTable
from swarmpy.plan.agent.network import firewall
from swarmpy.plan.agent.network.firewall import SecurityState, SetFirewall, SetIpsec
from swarmpy.plan.agent.network.local_tables import (
    Comparison,
    Difference,
    SandboxTables,
    desired_link,
    desired_mesh,
    dns_addresses,
    mesh_suffices,
    neighbours,
)


@dataclass(frozen=True)
class NetworkState:
    """The planner's input.

    - `local`: this node's VTEP address.
    - `links`: the kernel's links by network ID; None before the first poll.
    - `sandboxes`: namespace paths of running containers, by task ID.
    - `programmed`, `mesh`, `dns_addresses`, `security`: what is known to be programmed.
    - `mesh_known`: false if the kernel may hold a different mesh.
    - `endpoints`: the Engine endpoints that may exist; None while unknown.
    - `live_endpoints`: those of containers known to be running or starting; None while unknown.
    - `reserved_ports`: TCP ports of the node's manager, which the mesh leaves alone.
    - `complete`: the leader has sent all tables, so leftovers of other networks can be removed.
    - `defer_additions`: postpone updates that only add backends to services that are already reachable.
    - `defer_first_backends`: postpone updates that add a service's first backends to a `ready` sandbox.
    - `ready`: the last result of `ready_sandboxes`.
    - `cache`: the previous plan's, which changes no result. Sandboxes that a change leaves alone cost little.
    """

    node_id: str
    local: str
    tables: Mapping[str, NetworkTable]
    links: Mapping[str, ObservedLink] | None = None
    sandboxes: Mapping[str, str] = field(default_factory=dict)
    programmed: Mapping[str, SandboxTable] = field(default_factory=dict)
    mesh: MeshTable | None = None
    mesh_known: bool = True
    dns_addresses: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    endpoints: frozenset[str] | None = None
    live_endpoints: frozenset[str] | None = frozenset()
    security: SecurityState = field(default_factory=SecurityState)
    reserved_ports: frozenset[int] = frozenset()
    complete: bool = False
    defer_additions: bool = False
    defer_first_backends: bool = False
    ready: frozenset[str] = frozenset()
    cache: SandboxTables = field(default_factory=SandboxTables, compare=False, repr=False)

    @cached_property
    def comparisons(self) -> list[Comparison]:
        """How each sandbox's programmed table differs from the desired one."""
        self.cache.update(self.tables)
        return [
            # A new container gets no traffic until it reaches every service.
            one._replace(difference=Difference.OTHER)
            if one.difference is Difference.FIRST_BACKENDS and one.path not in self.ready
            else one
            for one in self.cache.compare(self.sandboxes, self.programmed)
        ]


# ---- actions


@dataclass(frozen=True, slots=True)
class EnsureLink:
    """Create or repair a network's links."""

    link: Link


@dataclass(frozen=True, slots=True)
class UpdateForwarding:
    """Add and remove forwarding entries."""

    network_id: str
    add: tuple[Neighbor, ...] = ()
    remove: tuple[Neighbor, ...] = ()


@dataclass(frozen=True, slots=True)
class ProgramBalancer:
    """Program the load balancer in a container's network namespace."""

    sandbox: str
    table: SandboxTable
    previous: SandboxTable | None


@dataclass(frozen=True, slots=True)
class SetMesh:
    """Program the routing mesh, or remove it if `table` is None."""

    table: MeshTable | None
    previous: MeshTable | None


@dataclass(frozen=True, slots=True)
class ServeDns:
    """Serve the network's DNS on these addresses, or stop if there are none."""

    network_id: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RemoveVeth:
    """Remove a veth pair that no container uses."""

    network_id: str
    endpoint_id: str


@dataclass(frozen=True, slots=True)
class RemoveLink:
    """Remove a network's links."""

    network_id: str


Action = (
    SetFirewall
    | SetIpsec
    | EnsureLink
    | UpdateForwarding
    | ProgramBalancer
    | SetMesh
    | ServeDns
    | RemoveVeth
    | RemoveLink
)


def plan(state: NetworkState) -> tuple[Action, ...]:
    """Return the actions to apply, in order, or () if the node has converged."""
    links = state.links
    if links is None or (state.tables and not state.local):
        return ()
    actions: list[Action] = list(firewall.setup_actions(state.tables, state.local, state.security))
    later: list[Action] = []
    for network_id, table in sorted(state.tables.items()):
        observed = links.get(network_id)
        link = desired_link(table, state.node_id, state.local, observed.plugs.values() if observed else ())
        served = state.dns_addresses.get(network_id, ())
        addresses = dns_addresses(table)
        intact = observed is not None and observed.link is not None
        if served and not intact:
            # Deleting a namespace only unlinks its name: open sockets keep it, and its VNI, alive.
            actions.append(ServeDns(network_id, ()))
        if observed is None or observed.link != link:
            actions.append(EnsureLink(link))
        add, replaced, remove = _diff_forwarding(table, state.node_id, observed)
        if add:
            actions.append(UpdateForwarding(network_id, add=add, remove=replaced))
        if remove:
            later.append(UpdateForwarding(network_id, remove=remove))
        if intact and served != addresses:
            actions.append(ServeDns(network_id, addresses))
    urgent, others = _balancer_actions(state)
    # External clients should not wait for sandboxes that are only gaining backends.
    actions += (*urgent, *_mesh_actions(state), *others)
    in_use = _still_in_use(state, links)
    teardown = firewall.teardown_actions(
        state.tables, state.local, state.security, complete=state.complete and not in_use
    )
    return (*actions, *later, *_cleanup_actions(state, links, in_use), *teardown)


def ready_sandboxes(state: NetworkState) -> frozenset[str]:
    """Return the paths of the sandboxes that are programmed sufficiently for their containers."""
    return frozenset({one.path for one in state.comparisons if one.difference is not Difference.OTHER})


def lacks_first_backends(state: NetworkState) -> bool:
    """Return whether some sandbox needs an update that `defer_first_backends` postpones."""
    return Difference.FIRST_BACKENDS in [one.difference for one in state.comparisons]


# ---------------------------------------------------------------- diffing


def _diff_forwarding(
    table: NetworkTable, node_id: str, observed: ObservedLink | None
) -> tuple[tuple[Neighbor, ...], tuple[Neighbor, ...], tuple[Neighbor, ...]]:
    """Return the entries to add, to remove first because they are replaced, and to remove afterwards."""
    desired = {neighbour.mac: neighbour for neighbour in neighbours(table, node_id)}
    current = observed.neighbours if observed is not None else {}
    if desired == current:
        return (), (), ()
    add = tuple(sorted([one for mac, one in desired.items() if current.get(mac) != one]))
    new_addresses = {address for item in add for address in item.addresses}
    # The kernel has one entry per address. Remove the old owner of a reassigned address first, or its removal
    # would delete the new entry.
    stale = [current[mac] for mac in sorted(current.keys() - desired.keys())]
    conflicting = [one for one in stale if not new_addresses.isdisjoint(one.addresses)]
    replaced = [current[item.mac] for item in add if item.mac in current]
    return (
        add,
        (*replaced, *conflicting),
        tuple(one for one in stale if new_addresses.isdisjoint(one.addresses)),
    )


def _balancer_actions(state: NetworkState) -> tuple[list[Action], list[Action]]:
    """Return the urgent load balancer updates, and those that only add backends to reachable services."""
    urgent: list[Action] = []
    later: list[Action] = []
    for path, programmed, table, difference in state.comparisons:
        match difference:
            case Difference.OTHER:
                urgent.append(ProgramBalancer(path, table, programmed))
            case Difference.FIRST_BACKENDS if not state.defer_first_backends:
                urgent.append(ProgramBalancer(path, table, programmed))
            case Difference.MORE_BACKENDS if not state.defer_additions:
                later.append(ProgramBalancer(path, table, programmed))
    return urgent, later


def _mesh_actions(state: NetworkState) -> Iterable[Action]:
    tables = [table for table in state.tables.values() if table.ingress]
    desired = desired_mesh(tables[0], state.node_id, state.reserved_ports) if tables else None
    if state.defer_additions and desired and state.mesh and mesh_suffices(state.mesh, desired):
        return
    leftover = desired is None and state.complete and not state.mesh_known
    if desired != state.mesh or leftover:
        yield SetMesh(desired, state.mesh)


# ---------------------------------------------------------------- cleanup


def _still_in_use(state: NetworkState, links: Mapping[str, ObservedLink]) -> set[str]:
    """Return the networks that have no table but may still have running containers.

    A standalone container whose attachment was released while the node was down is about to request it again.
    """
    return {
        network_id
        for network_id in links.keys() - state.tables.keys()
        if state.live_endpoints is None or not state.live_endpoints.isdisjoint(links[network_id].plugs)
    }


def _cleanup_actions(
    state: NetworkState, links: Mapping[str, ObservedLink], in_use: Set[str]
) -> Iterable[Action]:
    for network_id, link in sorted(links.items()):
        if network_id in state.tables:
            if state.endpoints is not None:
                for endpoint_id in sorted(set(link.plugs) - state.endpoints):
                    yield RemoveVeth(network_id, endpoint_id)
        elif state.complete and network_id not in in_use:
            yield RemoveLink(network_id)
    if state.complete:
        for network_id in sorted(set(state.dns_addresses) - set(state.tables) - in_use):
            yield ServeDns(network_id, ())


# ---------------------------------------------------------------- action metadata


def network_of(action: Action) -> str:
    """Return the ID of the network that `action` applies to, or "" if it has none."""
    match action:
        case EnsureLink(link):
            return link.network_id
        case UpdateForwarding() | RemoveVeth() | RemoveLink() | ServeDns():
            return action.network_id
    return ""


def failure_keys(action: Action) -> set[str]:
    """Return the keys that a failure of `action` blocks: its own and its network's."""
    return {action_key(action), network_of(action)} - {""}


def is_blocked(action: Action, failed: Set[str], tables: Mapping[str, NetworkTable]) -> bool:
    """Return whether `action` must wait because of the keys in `failed`.

    No link or forwarding entry is added without the firewall, or without IPsec on an encrypted network.
    Removals do not depend on either.
    """
    if failure_keys(action) & failed:
        return True
    if not isinstance(action, EnsureLink) and not (isinstance(action, UpdateForwarding) and action.add):
        return False
    table = tables.get(network_of(action))
    return "SetFirewall" in failed or ("SetIpsec" in failed and table is not None and table.encrypted)


def action_key(action: Action) -> str:
    """Return a key for the action's kind and target, used to avoid retries within one iteration."""
    kind = type(action).__name__
    match action:
        case ProgramBalancer():
            return f"{kind} {action.sandbox}"
        case SetFirewall() | SetIpsec() | SetMesh():
            return kind
    return f"{kind} {network_of(action)}"


def describe_drift(action: Action) -> str:
    """Describe the drift implied by needing `action` with unchanged tables, or return "" if it is routine."""
    match action:
        case EnsureLink():
            return "the network's links were damaged"
        case UpdateForwarding(_, add, remove):
            return f"{len(add)} forwarding entries were missing or wrong, {len(remove)} were stale"
        case RemoveLink():
            return "links of an unused network were present"
    return ""
