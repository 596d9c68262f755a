"""Which nodes store each directory of the built-in repository; see docs/design/snapshots.md.

Two nodes hold each volume's, so no move or failover can bring a volume together with its only snapshots.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass

from swarmpy.features.snapshots.plan.room import Share
from swarmpy.model.labels.disks import DEFAULT_THRESHOLD
from swarmpy.model.lifecycle import Role
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.snapshot_store import SHARE, Copy, Holding, Refusal
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.lineage import predecessors
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.saved import is_restored
from swarmpy.state.cluster_state import ClusterState

COPIES = 2
CROWDED = 0.8
"""The part of a node's limit above which its directories move to nodes with more room."""
GRACE = 300 * SECOND
"""How long a holder may be down, as for a reboot, before its directories are given to other nodes."""
LIFETIME = 7 * 24 * 3600 * SECOND
"""How long the snapshots remain once the repository is no longer used."""
LAST_RESORT_BYTES = 1 << 30
"""A directory's only copy is erased when the disk has less free than this, and less than 5%."""
SMALL_MAIN_BYTES = 16 << 20
"""Up to this size, the main repository finds room on any disk. Pushed images can make it much larger."""
NO_ROOM = (
    "no node can store the snapshots: free some disk space, add a node, or give "
    "'swarmpy snapshot configure' a repository"
)

Holdings = Mapping[str, Holding]
"""By the IDs of the nodes that have answered."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The holders that the directories should have, and the disks on which snapshots must then give way."""

    holders: dict[str, tuple[str, ...]]
    shares: list[Share]
    space: Counter[str]
    """The bytes of each directory, on all nodes together."""


def threshold(state: ClusterState) -> int:
    """Return the percentage over which snapshots take no disk. It also applies if cleanups are turned off."""
    return (state.cluster.disk_threshold if state.cluster else 0) or DEFAULT_THRESHOLD


def ceiling(state: ClusterState, holding: Holding) -> int:
    """Return the bytes that a node's copies may take before its disk is over the threshold."""
    return holding.ceiling(threshold(state))


def upload_room(state: ClusterState, holding: Holding) -> int:
    """Return the bytes that a node still accepts."""
    return min(2 * holding.capacity * SHARE // 100, ceiling(state, holding)) - holding.used


def is_busy(state: ClusterState) -> bool:
    """Return whether a snapshot or its retention may be writing to the repository."""
    return any(not run.ended or run.retention == "pending" for run in state.snapshots)


def holders_of(state: ClusterState, directory: str) -> tuple[str, ...]:
    """Return the IDs of a directory's recorded holders."""
    record = state.snapshot_placements.get(f"/{directory}")
    return record.holders if record else ()


def directories(state: ClusterState, holdings: Holdings) -> list[str]:
    """Return the recorded directories. A restored state lacks the latest, so the nodes' word counts then."""
    found = {item.directory for item in state.snapshot_placements if item.holders}
    if is_restored(state):
        found.update(directory for holding in holdings.values() for directory in holding.copies)
    return sorted(found)


def sources(state: ClusterState, directory: str, holdings: Holdings) -> tuple[str, ...]:
    """Return the holders that have the directory, or else the node with the newest of the earlier copies."""
    recorded = holders_of(state, directory)
    copies = {key: one.copies[directory] for key, one in holdings.items() if directory in one.copies}
    whole = [key for key, copy in copies.items() if copy.has_config]
    if live := tuple(key for key in recorded if key in whole):
        return live
    if not whole or not (recorded or is_restored(state)):
        return ()
    return (max(whole, key=lambda key: max(copies[key].snapshots.values(), default=0)),)


def _may_return(state: ClusterState, node_id: str, holdings: Holdings) -> bool:
    if node_id in holdings or (node := state.nodes.get(node_id)) is None:
        return False
    return is_reachable(node) or (not node.status.has_left and state.at < node.status.since + GRACE)


def is_awaited(state: ClusterState, directory: str, holdings: Holdings) -> bool:
    """Return whether no holder has answered, and it is too early to go on without them."""
    recorded = holders_of(state, directory)
    return holdings.keys().isdisjoint(recorded) and any(_may_return(state, key, holdings) for key in recorded)


def is_stranded(state: ClusterState, directory: str, holdings: Holdings) -> bool:
    """Return whether no holder has answered, and no others may be recorded. Two histories cannot be merged,
    so the holders' files would be erased on their return. After a restore, they may have other IDs.
    """
    recorded = holders_of(state, directory)
    if is_restored(state):
        return is_awaited(state, directory, holdings)
    return holdings.keys().isdisjoint(recorded) and any(key in state.nodes for key in recorded)


def describe_absence(state: ClusterState, directory: str) -> str:
    """Return the error for a directory that `is_awaited` or `is_stranded`."""
    names = " and ".join(node_name(state, key) for key in holders_of(state, directory))
    return (
        f"snapshots are stored on {names}, which cannot be reached: start one of them, or give up those "
        "snapshots with 'swarmpy node rm'"
    )


def homes(state: ClusterState, directory: str) -> set[str]:
    """Return the IDs of the nodes that have the current data of a volume's directory."""
    if not directory:
        return set()
    *_, name, writer = directory.split("/")
    used = (item for item in state.volumes_named(name) if item.users)
    later = {item.node_id for item in used if item.node_id == writer or writer in predecessors(state, item)}
    return later or {writer}


def _may_hold(state: ClusterState, directory: str, node_id: str) -> bool:
    """A worker has the key of its own volume's repository, and with the files could read all of its past."""
    if not directory.endswith(f"/{node_id}") or state.nodes[node_id].role is Role.MANAGER:
        return True
    return node_id not in homes(state, directory)


def _is_drained(state: ClusterState, node_id: str) -> bool:
    return state.nodes[node_id].view.availability == "drain"


def _ranked(state: ClusterState, directory: str, room: Mapping[str, float]) -> list[str]:
    """Return the nodes of `room` that may hold a directory, the best first."""
    held = Counter(key for item in state.snapshot_placements for key in item.holders)

    def rank(key: str) -> tuple[bool, bool, bool, float, str]:
        is_second_choice = not directory and state.nodes[key].role is not Role.MANAGER
        is_own = directory.endswith(f"/{key}")
        return is_own, _is_drained(state, key), is_second_choice, -room[key] / (1 + held[key]), key

    return sorted((key for key in room if key in state.nodes and _may_hold(state, directory, key)), key=rank)


def first_holders(state: ClusterState, directory: str, holdings: Holdings) -> tuple[str, ...]:
    """Return the holders for a new directory. The manifests are small, and find room on any disk."""
    usable = {key: one for key, one in holdings.items() if upload_room(state, one) > 0 or not directory}
    ranked = _ranked(state, directory, {key: one.limit - one.used for key, one in usable.items()})
    return _enough(state, directory, ranked, COPIES)


def _enough(state: ClusterState, directory: str, ranked: Sequence[str], count: int) -> tuple[str, ...]:
    """Return the first nodes. The manifests go to every manager, since any may be the one that survives."""
    if directory:
        return tuple(ranked[:count])
    managers = [key for key in ranked if state.nodes[key].role is Role.MANAGER]
    workers = [key for key in ranked if key not in managers]
    return (*managers, *workers[: max(count - len(managers), 0)])


def last_copies(state: ClusterState, node_id: str, leaving: Set[str]) -> list[str]:
    """Return the directories that a node holds, and no other that is up and not `leaving`."""
    staying = {node.id for node in state.nodes if is_reachable(node)} - leaving - {node_id}
    held = (item for item in state.snapshot_placements if node_id in item.holders)
    return sorted(item.directory for item in held if staying.isdisjoint(item.holders))


def successor(
    state: ClusterState, directory: str, node_id: str, holdings: Holdings, leaving: Set[str]
) -> str | None:
    """Return the best node that stays and has room for a node's copy of a directory."""
    size = holdings[node_id].copies.get(directory, Copy()).size
    room = {}
    for key, holding in holdings.items():
        left = upload_room(state, holding) + holding.copies.get(directory, Copy()).size
        is_small = not directory and size <= SMALL_MAIN_BYTES
        if key != node_id and key not in leaving and (left >= size or is_small):
            room[key] = left
    return next(iter(_ranked(state, directory, room)), None)


def plan(state: ClusterState, holdings: Holdings) -> Layout:
    """Return the layout to work towards. It leaves out the directories of which no node has a copy."""
    loads: dict[str, dict[str, int]] = {key: {} for key in holdings}
    live = {}
    for directory in directories(state, holdings):
        if (found := sources(state, directory, holdings)) and not is_stranded(state, directory, holdings):
            live[directory] = found
            for key in found:
                loads[key][directory] = holdings[key].copies[directory].size
    sizes = {directory: min(loads[key][directory] for key in keys) for directory, keys in live.items()}
    holders = {}
    for directory in sorted(sizes, key=lambda one: -sizes[one]):
        used = {key: sum(load.values()) for key, load in loads.items()}
        holders[directory] = _choose(state, directory, live[directory], sizes[directory], used, holdings)
        for key, load in loads.items():
            if key in holders[directory]:
                load.setdefault(directory, sizes[directory])
            else:
                load.pop(directory, None)
    space = sum(map(Counter, loads.values()), Counter[str]())
    return Layout(holders, list(_shares(state, holders, loads, holdings)), space)


def _shares(
    state: ClusterState,
    holders: Mapping[str, tuple[str, ...]],
    loads: Mapping[str, Mapping[str, int]],
    holdings: Holdings,
) -> Iterator[Share]:
    """Yield the crowded nodes, each with the directories that have no roomier holder away from their data.

    One worker's word therefore does not shorten a history that another node has room for.
    """
    crowded = [key for key, load in loads.items() if sum(load.values()) > CROWDED * holdings[key].limit]
    crowded += [key for key, holding in holdings.items() if holding.refused and key not in crowded]
    for key in crowded:
        sizes = {
            directory: size
            for directory, size in loads[key].items()
            if set(holders[directory]) - homes(state, directory) <= set(crowded)
        }
        others = sum(loads[key].values()) - sum(sizes.values())
        holding = holdings[key]
        limit = max(holding.capacity * SHARE // 100 - others, 0)
        refused = {name: Refusal(one.added, one.limit - others) for name, one in holding.refused.items()}
        yield Share(sizes, limit, max(ceiling(state, holding) - others, 0), refused)


def _choose(
    state: ClusterState,
    directory: str,
    live: tuple[str, ...],
    size: int,
    used: Mapping[str, int],
    holdings: Holdings,
) -> tuple[str, ...]:
    """Keep the holders that can stay, add the best others, and fall back on those that should go."""
    absent = [key for key in holders_of(state, directory) if _may_return(state, key, holdings)]
    wanted = max(COPIES - len(absent), 1)
    room = {key: CROWDED * holding.limit - used[key] for key, holding in holdings.items()}
    spare = {key: left for key, left in room.items() if key not in live and left >= size}
    others = _ranked(state, directory, spare)
    chosen = [key for key in live if room[key] >= 0 and _may_hold(state, directory, key)]
    chosen += others
    has_roomy_holder = bool(chosen)
    for key in live:
        holding = holdings[key]
        limit = holding.limit if has_roomy_holder and directory else ceiling(state, holding)
        fits = used[key] <= limit and _may_hold(state, directory, key)
        is_last = not chosen and holding.free >= min(LAST_RESORT_BYTES, holding.capacity // 20)
        is_needed = not directory and (size <= SMALL_MAIN_BYTES or not chosen)
        if key not in chosen and (fits or is_last or is_needed):
            chosen.append(key)
    if not directory and size <= SMALL_MAIN_BYTES:
        chosen += [key for key in first_holders(state, "", holdings) if key not in chosen]
    elif not directory:
        able = (key for key, holding in holdings.items() if upload_room(state, holding) >= size)
        chosen += [key for key in able if key not in chosen and state.nodes[key].role is Role.MANAGER]
    return (*_enough(state, directory, chosen, wanted), *absent)
