"""What a node does next for its networks: tables + what its kernel holds -> actions.

What belongs here: the comparison, as a pure, level-triggered function; it repairs whatever differs, however
that came about. Order matters: what is new can be reached before anything points to it, and nothing points
any more to what goes. What does not: carrying out (agent/network/reconciler), what tables say (plan/network/tables).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field

from swarmpy.model.dataplane import Link, LinkSeen, MeshTable, Neighbour, SandboxTable
from swarmpy.model.network_tables import NetworkTable
from swarmpy.plan.agent.network import firewall
from swarmpy.plan.agent.network.firewall import Cipher, Fenced, Guard
from swarmpy.plan.agent.network.local_tables import (
    Sandboxes,
    link_of,
    mesh_of,
    mesh_suffices,
    neighbours,
    served_at,
)


@dataclass(frozen=True, slots=True)
class World:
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
    links: Mapping[str, LinkSeen] | None = None
    sandboxes: Mapping[str, str] = field(default_factory=dict)
    programmed: Mapping[str, SandboxTable] = field(default_factory=dict)
    mesh: MeshTable | None = None
    mesh_known: bool = True
    served: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    endpoints: frozenset[str] | None = None
    held: frozenset[str] | None = frozenset()
    fenced: Fenced = field(default_factory=Fenced)
    listening: frozenset[int] = frozenset()
    complete: bool = False
    patient: bool = False


# ---- actions


@dataclass(frozen=True, slots=True)
class Ensure:
    """Make or mend a network's links."""

    link: Link


@dataclass(frozen=True, slots=True)
class Forward:
    """Change forwarding entries."""

    network_id: str
    add: tuple[Neighbour, ...] = ()
    remove: tuple[Neighbour, ...] = ()


@dataclass(frozen=True, slots=True)
class Balance:
    """Make a container's namespace as the table says."""

    sandbox: str
    table: SandboxTable
    before: SandboxTable | None


@dataclass(frozen=True, slots=True)
class Mesh:
    """Make the routing mesh as the table says; None: take it away."""

    table: MeshTable | None
    before: MeshTable | None


@dataclass(frozen=True, slots=True)
class Serve:
    """Answer names at these addresses of the network; () no more."""

    network_id: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Unplug:
    """Remove links that no container has."""

    network_id: str
    endpoint_id: str


@dataclass(frozen=True, slots=True)
class Drop:
    """Remove a network's links."""

    network_id: str


Action = Guard | Cipher | Ensure | Forward | Balance | Mesh | Serve | Unplug | Drop


def plan(world: World) -> tuple[Action, ...]:
    """What to do now, in this order; () when all is as it should be."""
    seen = world.links
    if seen is None or (world.tables and not world.local):
        return ()
    actions: list[Action] = list(firewall.before(world.tables, world.local, world.fenced))
    later: list[Action] = []
    for network_id, table in sorted(world.tables.items()):
        known = seen.get(network_id)
        link = link_of(table, world.node_id, world.local, known.plugs.values() if known else ())
        served, addresses = world.served.get(network_id, ()), served_at(table)
        whole = known is not None and known.link is not None
        if served and not whole:
            # Whoever removed the namespace took its name only: what listens in it keeps it, and its VNI.
            actions.append(Serve(network_id, ()))
        if known is None or known.link != link:
            actions.append(Ensure(link))
        add, replaced, remove = _forwarding(table, world.node_id, known)
        if add:
            actions.append(Forward(network_id, add=add, remove=replaced))
        if remove:
            later.append(Forward(network_id, remove=remove))
        if whole and served != addresses:
            actions.append(Serve(network_id, addresses))
    urgent, others = _balancers(world)
    # Whoever comes from outside does not wait for containers that are merely told of further tasks.
    actions += (*urgent, *_mesh(world), *others)
    kept = _still_used(world, seen)
    last = firewall.after(world.tables, world.local, world.fenced, complete=world.complete and not kept)
    return (*actions, *later, *_leftovers(world, seen, kept), *last)


def finished(world: World) -> frozenset[str]:
    """The sandboxes that hold all that their containers need."""
    wanted = Sandboxes(world.tables)
    return frozenset(
        path
        for task_id, path in world.sandboxes.items()
        if (table := wanted.table(task_id)) is not None
        and (held := world.programmed.get(path)) is not None
        and (held == table or wanted.suffices(held, table))
    )


# ---------------------------------------------------------------- parts of the comparison


def _forwarding(
    table: NetworkTable, node_id: str, known: LinkSeen | None
) -> tuple[tuple[Neighbour, ...], tuple[Neighbour, ...], tuple[Neighbour, ...]]:
    """What comes, what goes first because it is to change, and what goes for good."""
    wanted = {one.mac: one for one in neighbours(table, node_id)}
    have = known.neighbours if known is not None else {}
    add = tuple(one for mac, one in sorted(wanted.items()) if have.get(mac) != one)
    fresh = {address for one in add for address in one.addresses}
    # The kernel knows an address once: whoever had one that is given to another now goes before that one
    # comes, else taking it away would take the other's.
    first = {mac for mac, one in have.items() if mac not in wanted and not fresh.isdisjoint(one.addresses)}
    replaced = tuple(have[one.mac] for one in add if one.mac in have)
    replaced += tuple(have[mac] for mac in sorted(first))
    return add, replaced, tuple(have[mac] for mac in sorted(have) if mac not in wanted and mac not in first)


def _balancers(world: World) -> tuple[list[Action], list[Action]]:
    """What containers need now, and what only adds to services that they reach."""
    wanted = Sandboxes(world.tables)
    urgent: list[Action] = []
    later: list[Action] = []
    for task_id, path in sorted(world.sandboxes.items()):
        table = wanted.table(task_id)
        before = world.programmed.get(path)
        if table is None or table == before:
            continue
        suffices = before is not None and wanted.suffices(before, table)
        (later if suffices else urgent).append(Balance(path, table, before))
    return urgent, [] if world.patient else later


def _mesh(world: World) -> Iterable[Action]:
    tables = [table for table in world.tables.values() if table.ingress]
    wanted = mesh_of(tables[0], world.node_id, world.listening) if tables else None
    if world.patient and wanted and world.mesh and mesh_suffices(world.mesh, wanted):
        return
    left = wanted is None and world.complete and not world.mesh_known
    if wanted != world.mesh or left:
        yield Mesh(wanted, world.mesh)


# ---------------------------------------------------------------- what nobody needs any more


def _still_used(world: World, seen: Mapping[str, LinkSeen]) -> set[str]:
    """Networks that the leader does not tell of any more, though containers run there: a user's own one whose
    place was given up while the node was away is about to ask for it again."""
    return {
        network_id
        for network_id in seen.keys() - world.tables.keys()
        if world.held is None or not world.held.isdisjoint(seen[network_id].plugs)
    }


def _leftovers(world: World, seen: Mapping[str, LinkSeen], kept: Set[str]) -> Iterable[Action]:
    for network_id, link in sorted(seen.items()):
        if network_id in world.tables:
            if world.endpoints is not None:
                for endpoint_id in sorted(set(link.plugs) - world.endpoints):
                    yield Unplug(network_id, endpoint_id)
        elif world.complete and network_id not in kept:
            yield Drop(network_id)
    if world.complete:
        for network_id in sorted(set(world.served) - set(world.tables) - kept):
            yield Serve(network_id, ())


# ---------------------------------------------------------------- about actions


def network_of(action: Action) -> str:
    """The network whose links the action is about, "" for other actions."""
    match action:
        case Ensure(link):
            return link.network_id
        case Forward() | Unplug() | Drop() | Serve():
            return action.network_id
    return ""


def subjects(action: Action) -> set[str]:
    """What fails together: an action itself, and everything else of a network whose links are not right."""
    return {key(action), network_of(action)} - {""}


def blocked(action: Action, failed: Set[str], tables: Mapping[str, NetworkTable]) -> bool:
    """Whether the action has to wait after these failed. Nothing new is sent or awaited unguarded, nor in the
    clear where it is to be encrypted; what goes may go."""
    if subjects(action) & failed:
        return True
    if not isinstance(action, Ensure) and not (isinstance(action, Forward) and action.add):
        return False
    table = tables.get(network_of(action))
    return "Guard" in failed or ("Cipher" in failed and table is not None and table.encrypted)


def key(action: Action) -> str:
    """What the action is about, for not trying twice in one turn."""
    kind = type(action).__name__
    match action:
        case Balance():
            return f"{kind} {action.sandbox}"
        case Guard() | Cipher() | Mesh():
            return kind
    return f"{kind} {network_of(action)}"


def drift(action: Action) -> str:
    """What had become of the kernel where the action was needed though no table had changed; "" for what may
    be needed at any time."""
    match action:
        case Ensure():
            return "its links were damaged"
        case Forward(_, add, remove):
            return f"{len(add)} forwarding entries were missing or wrong, {len(remove)} too many"
        case Drop():
            return "links that no task needs were there"
    return ""
