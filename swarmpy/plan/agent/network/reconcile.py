"""What a node does next for its networks: tables + what its kernel holds -> actions.

What belongs here: the comparison, as a pure, level-triggered function; it repairs whatever differs, however
that came about. Order matters: what is new can be reached before anything points to it, and nothing points
any more to what goes. What does not: carrying out (agent/network/reconciler), what tables say (plan/network/tables).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field

from swarmpy.model.dataplane import Link, MeshTable, Neighbor, ObservedLink, SandboxTable
from swarmpy.model.network_tables import NetworkTable
from swarmpy.plan.agent.network import firewall
from swarmpy.plan.agent.network.firewall import SecurityState, SetFirewall, SetIpsec
from swarmpy.plan.agent.network.local_tables import (
    SandboxTables,
    desired_link,
    desired_mesh,
    dns_addresses,
    mesh_suffices,
    neighbours,
)


@dataclass(frozen=True, slots=True)
class NetworkState:
    """All that is known on the node. `local`: its own VXLAN address. `links`: the kernel's, None while they
    were not looked at. `sandboxes`: path by task id, of containers that run. `programmed`: what each sandbox
    surely holds; `mesh` and `served` likewise; unless `mesh_known`, the kernel may hold another mesh.
    `endpoints`: the Engine's endpoints that exist, None while that is not known; `held`: those of containers
    that surely run or start, likewise. `fenced`: what guards the node's ports. `listening`: TCP ports of the
    node's own manager, which the mesh spares. `complete`: the leader sent all tables, so that others'
    leftovers may go. `patient`: who reaches all services may wait until it is told of further tasks."""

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


# ---- actions


@dataclass(frozen=True, slots=True)
class EnsureLink:
    """Make or mend a network's links."""

    link: Link


@dataclass(frozen=True, slots=True)
class UpdateForwarding:
    """Change forwarding entries."""

    network_id: str
    add: tuple[Neighbor, ...] = ()
    remove: tuple[Neighbor, ...] = ()


@dataclass(frozen=True, slots=True)
class ProgramBalancer:
    """Make a container's namespace as the table says."""

    sandbox: str
    table: SandboxTable
    previous: SandboxTable | None


@dataclass(frozen=True, slots=True)
class SetMesh:
    """Make the routing mesh as the table says; None: take it away."""

    table: MeshTable | None
    previous: MeshTable | None


@dataclass(frozen=True, slots=True)
class ServeDns:
    """Answer names at these addresses of the network; () no more."""

    network_id: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RemoveVeth:
    """Remove links that no container has."""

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
    """What to do now, in this order; () when all is as it should be."""
    links = state.links
    if links is None or (state.tables and not state.local):
        return ()
    actions: list[Action] = list(firewall.setup_actions(state.tables, state.local, state.security))
    later: list[Action] = []
    for network_id, table in sorted(state.tables.items()):
        observed = links.get(network_id)
        link = desired_link(table, state.node_id, state.local, observed.plugs.values() if observed else ())
        served, addresses = state.dns_addresses.get(network_id, ()), dns_addresses(table)
        intact = observed is not None and observed.link is not None
        if served and not intact:
            # Whoever removed the namespace took its name only: what listens in it keeps it, and its VNI.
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
    # Whoever comes from outside does not wait for containers that are merely told of further tasks.
    actions += (*urgent, *_mesh_actions(state), *others)
    in_use = _still_in_use(state, links)
    teardown = firewall.teardown_actions(
        state.tables, state.local, state.security, complete=state.complete and not in_use
    )
    return (*actions, *later, *_cleanup_actions(state, links, in_use), *teardown)


def ready_sandboxes(state: NetworkState) -> frozenset[str]:
    """The sandboxes that hold all that their containers need."""
    desired = SandboxTables(state.tables)
    return frozenset(
        path
        for task_id, path in state.sandboxes.items()
        if (table := desired.table(task_id)) is not None
        and (current := state.programmed.get(path)) is not None
        and (current == table or desired.suffices(current, table))
    )


# ---------------------------------------------------------------- parts of the comparison


def _diff_forwarding(
    table: NetworkTable, node_id: str, observed: ObservedLink | None
) -> tuple[tuple[Neighbor, ...], tuple[Neighbor, ...], tuple[Neighbor, ...]]:
    """What comes, what goes first because it is to change, and what goes for good."""
    desired = {neighbour.mac: neighbour for neighbour in neighbours(table, node_id)}
    current = observed.neighbours if observed is not None else {}
    add = tuple(one for mac, one in sorted(desired.items()) if current.get(mac) != one)
    new_addresses = {address for item in add for address in item.addresses}
    # The kernel knows an address once: whoever had one that is given to another now goes before that one
    # comes, else taking it away would take the other's.
    conflicting = {
        mac
        for mac, one in current.items()
        if mac not in desired and not new_addresses.isdisjoint(one.addresses)
    }
    replaced = tuple(current[item.mac] for item in add if item.mac in current)
    replaced += tuple(current[mac] for mac in sorted(conflicting))
    return (
        add,
        replaced,
        tuple(current[mac] for mac in sorted(current) if mac not in desired and mac not in conflicting),
    )


def _balancer_actions(state: NetworkState) -> tuple[list[Action], list[Action]]:
    """What containers need now, and what only adds to services that they reach."""
    desired = SandboxTables(state.tables)
    urgent: list[Action] = []
    later: list[Action] = []
    for task_id, path in sorted(state.sandboxes.items()):
        table = desired.table(task_id)
        previous = state.programmed.get(path)
        if table is None or table == previous:
            continue
        suffices = previous is not None and desired.suffices(previous, table)
        (later if suffices else urgent).append(ProgramBalancer(path, table, previous))
    return urgent, [] if state.defer_additions else later


def _mesh_actions(state: NetworkState) -> Iterable[Action]:
    tables = [table for table in state.tables.values() if table.ingress]
    desired = desired_mesh(tables[0], state.node_id, state.reserved_ports) if tables else None
    if state.defer_additions and desired and state.mesh and mesh_suffices(state.mesh, desired):
        return
    leftover = desired is None and state.complete and not state.mesh_known
    if desired != state.mesh or leftover:
        yield SetMesh(desired, state.mesh)


# ---------------------------------------------------------------- what nobody needs any more


def _still_in_use(state: NetworkState, links: Mapping[str, ObservedLink]) -> set[str]:
    """Networks that the leader does not tell of any more, though containers run there: a user's own one whose
    place was given up while the node was away is about to ask for it again."""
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


# ---------------------------------------------------------------- about actions


def network_of(action: Action) -> str:
    """The network whose links the action is about, "" for other actions."""
    match action:
        case EnsureLink(link):
            return link.network_id
        case UpdateForwarding() | RemoveVeth() | RemoveLink() | ServeDns():
            return action.network_id
    return ""


def failure_keys(action: Action) -> set[str]:
    """What fails together: an action itself, and everything else of a network whose links are not right."""
    return {action_key(action), network_of(action)} - {""}


def is_blocked(action: Action, failed: Set[str], tables: Mapping[str, NetworkTable]) -> bool:
    """Whether the action has to wait after these failed. Nothing new is sent or awaited unguarded, nor in the
    clear where it is to be encrypted; what goes may go."""
    if failure_keys(action) & failed:
        return True
    if not isinstance(action, EnsureLink) and not (isinstance(action, UpdateForwarding) and action.add):
        return False
    table = tables.get(network_of(action))
    return "SetFirewall" in failed or ("SetIpsec" in failed and table is not None and table.encrypted)


def action_key(action: Action) -> str:
    """What the action is about, for not trying twice in one turn."""
    kind = type(action).__name__
    match action:
        case ProgramBalancer():
            return f"{kind} {action.sandbox}"
        case SetFirewall() | SetIpsec() | SetMesh():
            return kind
    return f"{kind} {network_of(action)}"


def describe_drift(action: Action) -> str:
    """What had become of the kernel where the action was needed though no table had changed; "" for what may
    be needed at any time."""
    match action:
        case EnsureLink():
            return "its links were damaged"
        case UpdateForwarding(_, add, remove):
            return f"{len(add)} forwarding entries were missing or wrong, {len(remove)} too many"
        case RemoveLink():
            return "links that no task needs were there"
    return ""
