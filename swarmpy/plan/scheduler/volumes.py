"""Scheduling of a task that may have data: on the node with its data, on any node, or not yet.

A task that joins another task's namespaces is tied to that task's node in the same way.

A task that does not get its node is left with a decision that further assignments cannot change, so planning
again changes nothing.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property

from swarmpy.model.labels.volumes import AUTO, NONE
from swarmpy.model.lifecycle import NodeState, TaskState, holds_resources
from swarmpy.model.objects import Node, Service, Task, Volume, VolumeUser
from swarmpy.plan import constraints
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup.namespaces import owner_for, shared_in, sharers_of, task_to_join
from swarmpy.plan.lookup.predecessors import preferred_node
from swarmpy.plan.nodes.status import (
    availability,
    is_active,
    is_emptying,
    is_reachable,
    is_rebooting,
    is_shutting_down,
    is_usable,
)
from swarmpy.plan.scheduler import namespaces
from swarmpy.plan.scheduler.capacity import static_misfit
from swarmpy.plan.scheduler.explain import NodeVerdict
from swarmpy.plan.scheduler.filters import (
    NodeInfo,
    Requirements,
    build_node_info,
    has_capacity,
    passes_static_filters,
    placement_requirements,
)
from swarmpy.plan.scheduler.volume_queue import ANY, EVERYTHING, Dependency, may_have_data
from swarmpy.plan.volumes import (
    binds,
    data,
    definitions,
    foreign,
    kept,
    kept_folders,
    missing,
    replica_notes,
    replicas,
    restores,
    scratch,
    shared,
    sharing,
    survey,
    waits,
    writers,
)
from swarmpy.plan.volumes.affinity import affinity_of, contested_volumes, exclusive_volumes
from swarmpy.plan.volumes.homes import allows, find_home, home_node_id, is_pinned
from swarmpy.plan.volumes.mounts import (
    is_external,
    is_local,
    is_moving,
    is_plain,
    mounts_volume,
    node_name,
    task_volumes,
    user_of,
    volume_mounts,
)
from swarmpy.plan.volumes.waits import Wait
from swarmpy.state.cluster_state import ClusterState

NO_ROOM = "has no room for the task (reservations, host ports or replicas per node)"
_UNSUITABLE = "does not meet the task's constraints, platform or plugins"


@dataclass(frozen=True, slots=True)
class Choice:
    """Restricts a task that has no data yet to some nodes, by ID."""

    allowed: frozenset[str]
    favoured: frozenset[str]
    """The nodes of `allowed` that also suit the services with which it shares volumes."""
    wait: Wait | None
    """What to report if none of `allowed` fits; None if all nodes are allowed."""


Decision = NodeInfo | Choice | Wait | None


@dataclass(frozen=True, slots=True)
class _Occupants:
    """A node's tasks that hold resources: their slots, those that are stopping, and those with volumes."""

    slots: set[VolumeUser]
    stopping: dict[VolumeUser, list[Task]]
    with_volumes: list[Task]


class VolumePlacement:
    """Decides on pending tasks for one cluster state. `info_of` returns None for a removed node."""

    def __init__(self, state: ClusterState, info_of: Callable[[str], NodeInfo | None]) -> None:
        self._state = state
        self._info_of = info_of
        self._occupants: dict[str, _Occupants] = {}
        self._placed: dict[str, list[Task]] = {}
        """The tasks that have a node, including those of this pass, by service ID."""
        self._shared_on: dict[str, str] = {}
        """The node of each shared volume that was looked up or placed in this pass, or ""."""

    def decide(self, task: Task, required: Requirements) -> Decision:
        """Return the node for the task, the nodes to choose from, or what it must wait for. None means that
        its mounts leave it free.
        """
        state = self._state
        if (service := state.services.get(task.service_id)) is not None and service.halted_by:
            return Wait("the rollback of its stack's data")
        decision = self._for_data(task, required)
        if isinstance(decision, Wait):
            return decision
        if shared_in(task.view).owner:
            return self._beside_owner(task, required)
        if service is not None and not task.node_id and not task.only_pulls and sharers_of(state, service):
            return self._for_group(task, service, decision)
        return decision

    def task_to_join(self, task: Task) -> Task | None:
        """Return the task whose namespaces `task` would share if it were assigned now."""
        owner = owner_for(self._state, task)
        return task_to_join(self._state, owner, self._placed_of(owner.id)) if owner else None

    def _for_data(self, task: Task, required: Requirements) -> Decision:
        state = self._state
        decision = self._decide(task, required)
        if replicas.mounted_by(state, task):  # no affinity lets a task start without its replicated volumes
            return decision
        if isinstance(decision, Choice) and decision.wait is not None:
            return replace(decision, wait=waits.with_last_resort(state, task, decision.wait))
        return waits.with_last_resort(state, task, decision) if isinstance(decision, Wait) else decision

    def _decide(self, task: Task, required: Requirements) -> Decision:
        state = self._state
        service = self._state.services.get(task.service_id)
        holds = {
            volume.node_id: Wait(
                f"{waits.located(state, [volume.name], volume.node_id)}, which is held for "
                f"{volume.hold.reason or 'an operation'}"
            )
            for volume in state.held_volumes()
            if volume.hold is not None and mounts_volume(state, task, volume)
        }
        if (restoring := restores.awaited_volume(state, task)) is not None:
            return waits.for_restore(restoring)
        is_free = affinity_of(state, service) == NONE and not replicas.mounted_by(state, task)
        if wait := self._predecessor(task, service) or foreign.for_first_use(state, task):
            return wait
        if paths := binds.awaited_paths(state, task):
            return waits.for_survey(state, paths[0], all_nodes=False)
        if awaited := survey.awaited_names(state, task):
            return self._survey_wait(task, service, awaited[0])
        if wait := replica_notes.wait_of(state, service, task):
            return wait
        if task.node_id:
            return holds.get(task.node_id) or (None if is_free else self._unusable(task).get(task.node_id))
        follows = not is_free or task.after_hold or self._awaits_reboot(task)
        decision = self._follow(task, required, service, holds) if follows else None
        if not holds and (sites := self._sites(task, service)):
            return self._at_sites(task, required, sites, decision)
        if decision:
            return decision
        if holds or is_free:  # the held volume may be the target of an import or a move
            return next(iter(holds.values()), None)
        return self._choice(task, service)

    def record(self, task: Task) -> None:
        """Account for a task that was assigned in this pass."""
        self._occupants_of(task.node_id).with_volumes.append(task)
        self._placed_of(task.service_id).append(task)
        for name in shared.followed_volumes(self._state, self._state.services.get(task.service_id), task):
            if not self._node_of(name) and shared.writes_to(self._state, task, name):
                self._shared_on[name] = task.node_id

    def dependencies(self, task: Task, decision: Decision) -> set[Dependency]:
        """Return everything that `decide` reads for the task, except for the cluster object and the services
        with volumes.
        """
        state = self._state
        user = user_of(task)
        names = task_volumes(state, task, task.node_id)
        volumes = [item for item in state.volumes_of(user) if user in item.users] if user.slot else []
        volumes += [*state.held_volumes(), *(item for name in names for item in state.volumes_named(name))]
        service = state.services.get(task.service_id)
        is_shared = service is not None and any(sharing.partners(state, service))
        is_shared = is_shared or bool(shared.followed_volumes(state, service, task))
        reads_all = is_shared or isinstance(decision, Choice) or survey.awaited_names(state, task)
        follows_others = binds.recorded_paths(task) or data.guarded(state, service, task)
        predecessors = (state.tasks.get(task.replaces), self._left_running.get(user))
        return {
            *(("node", old.node_id) for old in predecessors if old is not None),
            ("service", task.service_id),
            ("user", user.name),
            *(("volume", name) for name in (*names, *(volume.name for volume in volumes))),
            *(("node", volume.node_id) for volume in volumes),
            *(("node", node_id) for name in names for node_id in replicas.copy_nodes(state, name)),
            *([("node", ANY)] if reads_all or follows_others or preferred_node(state, task) else []),
            *([EVERYTHING] if shared_in(task.view).owner or (service and sharers_of(state, service)) else []),
        }

    def _survey_wait(self, task: Task, service: Service | None, name: str) -> Wait:
        if task.node_id:
            return waits.for_survey(self._state, name, all_nodes=False)
        restored = any(item.restored_from for item in self._state.volumes_named(name))
        external = is_external(service, task_volumes(self._state, task, "")[name])
        return waits.for_survey(self._state, name, all_nodes=restored or external)

    @cached_property
    def _left_running(self) -> dict[VolumeUser, Task]:
        return writers.left_running(self._state)

    def _predecessor(self, task: Task, service: Service | None) -> Wait | None:
        """Return the wait for the slot's previous task, if that may still write.

        A task with a replicated volume does not wait, because the volume's failover fences the previous task.
        """
        if service is None or replicas.mounted_by(self._state, task):
            return None
        old = self._left_running.get(user_of(task))
        wait = writers.for_left_running(self._state, service, old) if old else None
        return wait or writers.for_remote_writer(self._state, service, task)

    # ---- tasks that share namespaces

    def _beside_owner(self, task: Task, required: Requirements) -> NodeInfo | Wait:
        """Decide on a task that joins another's namespaces.

        If the owner's node does not suit the task, `orchestrator.namespaces` moves the owner.
        """
        state = self._state
        subject = f"service {shared_in(task.view).owner}"
        service = state.services.get(task.source_id)
        owner = owner_for(state, task)
        if service is None or owner is None or owner.view.is_scaled_to_zero:
            return Wait(
                f"{subject}, whose namespaces it shares", "deploy that in this stack, with one replica"
            )
        if not gate_is_open(state):  # the previous release stores labels that it does not know
            return Wait(f"{subject}, whose namespaces it shares", "complete the cluster's upgrade")
        joined = self.task_to_join(task)
        info = self._info_of(joined.node_id) if joined else None
        if info is None or not is_usable(info.node):
            return Wait(f"{subject} to get a node")
        node_id = info.node.id
        where = f"{subject} on node {info.node.hostname}"
        misfits = [tie for tie in namespaces.ties_of(state, service, task) if node_id not in tie.node_ids]
        if misfits:
            site = namespaces.group_site(state, owner)
            if not (site.conflict or task.one_off) and node_id not in site.node_ids:
                return Wait(f"{subject} to move, because {misfits[0].describe(state)}")
            if any(tie.is_firm for tie in misfits):
                conflict = site.describe_conflict(state) or misfits[0].describe(state)
                return Wait(f"{where}, but {conflict}", namespaces.CONFLICT_ADVICE)
        if task.node_id not in ("", node_id):
            return Wait(f"{where}, which is not the task's node", "remove the task")
        decision = self._unusable(task).get(node_id) or self._on_usable_node(task, required, info, where)
        if isinstance(decision, str):
            return Wait(f"{where}, which {decision}", "change that, or drain the node")
        return decision

    def _for_group(self, task: Task, service: Service, own: NodeInfo | Choice | None) -> Decision:
        """Limit an owner to the nodes that suit its sharers. `own` is the decision for its data alone."""
        state = self._state
        site = namespaces.group_site(state, service)
        ties = list(namespaces.ties_of(state, service, task))
        alone = namespaces.narrow(state, (tie for tie in ties if tie.is_firm)).node_ids
        if isinstance(own, NodeInfo):
            if own.node.id in site.node_ids or not alone & site.node_ids:
                return own
            own = self._choice(task, service)
        own = own or Choice(alone, alone, None)
        allowed = own.allowed & alone & site.node_ids
        if not allowed:
            return own
        previous = state.tasks.get(task.replaces)
        favoured = allowed & {previous.node_id} if previous else frozenset()
        wait = own.wait
        if any(is_usable(state.nodes[key]) for key in own.allowed & alone - allowed):
            names = waits.listed(node_name(state, key) for key in allowed)
            sharers = waits.listed(one.name for one in sharers_of(state, service))
            wait = Wait(f"service {sharers}, with which it must run on node {names}")
        return Choice(allowed, favoured or own.favoured & allowed or allowed, wait)

    # ---- tasks with data in bind sources

    def _sites(self, task: Task, service: Service | None) -> binds.Sites | None:
        sites = binds.sites(self._state, service, task)
        if service is None or (sites is not None and sites.last) or not binds.recorded_paths(task):
            return sites
        return binds.beside_stack(self._state, service, task, self._placed_of) or sites

    def _at_sites(
        self, task: Task, required: Requirements, sites: binds.Sites, for_volumes: NodeInfo | Wait | None
    ) -> Decision:
        """Decide on a task whose bind sources have data. `for_volumes` is the decision for its volumes alone,
        which outranks sources that the slot has never used.
        """
        state = self._state
        paths = list(sites.paths)
        if isinstance(for_volumes, Wait) and not for_volumes.remedy:
            return for_volumes
        is_at_site = isinstance(for_volumes, NodeInfo) and for_volumes.node.id in sites.node_ids
        if is_at_site or (for_volumes and not sites.last):
            return for_volumes
        nodes = waits.listed(node_name(state, key) for key in sites.node_ids)
        where = f"volume {', '.join(paths)} on node {nodes}"
        if sites.differ:
            return Wait(f"{where}, whose copies differ", "choose one with the constraint node.hostname==NODE")
        decision = None
        if len(sites.node_ids) == 1:
            decision = self._at_home(task, required, min(sites.node_ids), paths, pinned=True)
        elif sites.last in sites.node_ids:
            decision = self._at_home(task, required, sites.last, paths, pinned=False)
        if isinstance(decision, Wait):
            return decision
        if isinstance(for_volumes, Wait):
            return for_volumes
        if for_volumes and is_pinned(state, state.services.get(task.service_id), task):
            text = f"{where} and its other volumes on node {for_volumes.node.hostname} to be on one node"
            return Wait(text, waits.relocation_advice(state, task, paths, sites.last or min(sites.node_ids)))
        allowed = (state.nodes.rows.keys() & sites.node_ids) - self._unusable(task).keys()
        wait = Wait(f"{where}, where the task cannot run", "see 'swarmpy explain' for each node's reason")
        return decision or Choice(frozenset(allowed), frozenset(allowed), wait)

    # ---- tasks that belong on one node

    def _follow(
        self, task: Task, required: Requirements, service: Service | None, holds: dict[str, Wait]
    ) -> NodeInfo | Wait | None:
        """Decide on a task whose volumes have data on a node, or are about to get it there."""
        state = self._state
        home = find_home(self._state, task)
        places = {item.name: item.node_id for item in (*home.volumes, *home.elsewhere)} if home else {}
        places |= {name: key for name, key in self._claimed(task, service).items() if name not in places}
        places |= {name: key for name, key in kept_folders.awaited(state, task).items() if name not in places}
        places |= {volume.name: volume.node_id for volume in replicas.mounted_by(state, task)}
        if not places:
            return None
        node_id = next(iter(places.values()))
        pinned = is_pinned(state, service, task) or is_rebooting(state.nodes.get(node_id))
        names = sorted(name for name, key in places.items() if key == node_id)
        if node_id in holds:
            return holds[node_id]
        if wait := self._missing(task, service).get(node_id):
            return wait
        if pinned and home and home.rivals and home.rivals[0].name in _unique_volumes(state, service, task):
            return waits.for_choice(state, home.rivals)
        if pinned:
            for name, other in places.items():
                if other != node_id and not is_reachable(state.nodes.get(other)):
                    return waits.for_lost_node(state, [name], other)
                if other != node_id:
                    return waits.for_reunion(
                        state, task, waits.located(state, names, node_id), node_id, name, other
                    )
        return self._at_home(task, required, node_id, names, pinned=pinned)

    def _awaits_reboot(self, task: Task) -> bool:
        home = find_home(self._state, task)
        return home is not None and is_rebooting(self._state.nodes.get(home.node_id))

    def _claimed(self, task: Task, service: Service | None) -> dict[str, str]:
        """Return the nodes of the tasks that share volumes with this one, by volume name."""
        followed = shared.followed_volumes(self._state, service, task)
        claimed = {name: node_id for name in followed if (node_id := self._node_of(name))}
        partners = sharing.partners(self._state, service) if service else ()
        for name, partner in (pair for pair in partners if pair[0] not in followed):
            for other in (*self._placed_of(partner.id), *self._placed_of(task.service_id)):
                mounts_it = name in task_volumes(self._state, other, other.node_id)
                if mounts_it and not other.volumes_recorded and allows(self._state, task, other.node_id):
                    claimed.setdefault(name, other.node_id)
        return claimed

    def _node_of(self, name: str) -> str:
        if name not in self._shared_on:
            self._shared_on[name] = shared.node_of(self._state, name)
        return self._shared_on[name]

    def _at_home(
        self, task: Task, required: Requirements, node_id: str, names: list[str], *, pinned: bool
    ) -> NodeInfo | Wait | None:
        state = self._state
        info = self._info_of(node_id)
        where = waits.located(state, names, node_id)
        move = waits.relocation_advice(state, task, names, node_id)
        if info is None or not is_reachable(info.node):
            wait = waits.for_lost_node(state, names, node_id, task)
        elif passes_static_filters(required, info) and is_usable(info.node):
            decision = self._on_usable_node(task, required, info, where)
            if not isinstance(decision, str):
                return decision
            wait = Wait(f"{where}, which {decision}", move)
            # A hold for copying a volume must not separate the task from that volume.
            if task.after_hold:
                return wait
        elif is_shutting_down(info.node):  # it is down as soon as its tasks have stopped
            return Wait(f"{where}, which is shutting down") if pinned else None
        elif is_moving(state.volume_on(names[0], node_id)):
            volume = state.volume_on(names[0], node_id)
            failed = volume is not None and volume.move is not None and volume.move.error
            return Wait(f"{where}, which is being moved", "see 'swarmpy volume ls'" if failed else "")
        elif passes_static_filters(required, info):
            wait = Wait(f"{where}, which is drained", f"set the node to active, or {move}")
        else:
            wait = Wait(f"{where}, which {_UNSUITABLE}", move)
        return wait if pinned else None

    def _on_usable_node(
        self, task: Task, required: Requirements, info: NodeInfo, where: str
    ) -> NodeInfo | Wait | str:
        """Return the node, or a wait that ends by itself, or else why the node cannot take the task."""
        if not is_emptying(info.node) and (obstacle := _unavailable(info.node)):
            return obstacle
        if info.node.status.state is not NodeState.READY:  # it is soon either ready or down
            return Wait(f"{where}, which is not connected")
        if info.node.description.problem:  # as with running tasks, a slow or restarting Engine moves nothing
            return Wait(f"{where}, which reports a problem", "repair the node, or drain it")
        user = user_of(task)
        occupants = self._occupants_of(info.node.id)
        may_overlap = shared.may_overlap(self._state, self._state.services.get(task.service_id), task)
        predecessors = () if may_overlap else occupants.stopping.get(user, ())
        for old in predecessors:
            # Promotion keeps a READY task from starting, but only until its own service's tasks have stopped.
            if task.desired > TaskState.READY or old.service_id != task.service_id:
                return Wait(f"{where}, where the previous task is still stopping")
        if wait := self._other_writer(task, occupants, where):
            return wait
        if has_capacity(required, info, task.service_id):
            return info
        if occupants.stopping:
            return Wait(f"{where}, where stopping tasks still hold resources or ports")
        if user in occupants.slots:
            return Wait(
                f"{where}, which has no room for the new task beside the old one", "free resources there"
            )
        return NO_ROOM

    def _other_writer(self, task: Task, occupants: _Occupants, where: str) -> Wait | None:
        """Return the wait for another task that writes to the same volume on this node, or None.

        That task either hands the volume over, as when a service is renamed, or is a rival that runs the same
        program.
        """
        state = self._state
        service = state.services.get(task.service_id)
        for other in occupants.with_volumes:
            if user_of(other) == user_of(task):
                continue
            contested = contested_volumes(state, service, other, task)
            if (theirs := state.services.get(other.service_id)) is not None:
                contested -= theirs.shared_names
            else:
                names = task_volumes(state, task, other.node_id)
                contested = {
                    name for name in names if all(shared.writes_to(state, one, name) for one in (task, other))
                }
            is_stopping = other.desired > TaskState.RUNNING and not other.kept
            is_foreign = other.service_id != task.service_id
            if is_stopping and any(not (is_foreign and self._has_used(task, name)) for name in contested):
                return Wait(f"{where}, where {user_of(other).name} is still stopping")
            if contested and is_foreign and sharing.are_rivals(state, task, other):
                return Wait(
                    f"{where}, where service {other.service_name} runs the same program on it",
                    f"run 'swarmpy service rm {other.service_name}', or set --volume-affinity shared on "
                    "both if they can share the files",
                )
        return None

    def _has_used(self, task: Task, name: str) -> bool:
        """Return whether the task's service has run with the volume, and so does not take it over."""
        own = self._state.tasks_of(task.service_id)
        earlier = (item for item in own if item.ran_for or item.status.state is TaskState.RUNNING)
        return any(shared.writes_to(self._state, item, name) for item in earlier)

    # ---- tasks that have no data yet

    def _choice(self, task: Task, service: Service | None) -> Choice | None:
        state = self._state
        unusable = self._unusable(task)
        group = sharing.sharing_group(state, service)[1:] if service is not None else []
        from_image = (name for name, item in task_volumes(state, task, "").items() if item.image_path)
        outdated = {item.node_id for name in from_image for item in state.volumes_named(name)}
        # The tasks that share data with this one must see where it goes in this pass.
        is_followed = shared.followed_volumes(state, service, task) or binds.pinned_paths(
            state, service, task
        )
        with_scratch = scratch.last_nodes(state, task)
        if not (unusable or group or outdated or is_followed or with_scratch):
            return None
        allowed = frozenset(state.nodes.rows.keys() - unusable.keys())
        favoured = allowed & with_scratch or allowed - outdated or allowed
        for other in group:
            expressions = other.view.task_template.placement.constraints
            fitting = {key for key in favoured if constraints.node_matches(expressions, state.nodes[key])}
            favoured = frozenset(fitting) or favoured
        for other in group:
            used = {item.node_id for item in state.volumes_of(VolumeUser(other.name, 1)) if item.users}
            favoured = favoured & (used | {item.node_id for item in self._placed_of(other.id)}) or favoured
        suitable = (wait for key, wait in sorted(unusable.items()) if allows(state, task, key))
        return Choice(allowed, favoured, next(suitable, None))

    def _unusable(self, task: Task) -> dict[str, Wait]:
        """Return the nodes on which the task would get an outdated or a wrong volume, each with its wait."""
        state = self._state
        service = self._state.services.get(task.service_id)
        unusable: dict[str, Wait] = {}
        for name, requested in task_volumes(state, task, task.node_id).items():
            copies = [item for item in state.volumes_named(name) if item.node_id in state.nodes]
            defined = {item.node_id for item in copies if not is_plain(item)}
            if defined and is_plain(requested):
                nodes = waits.listed(node_name(state, key) for key in defined)
                wait = Wait(
                    f"volume {name}, which has a driver or options only on node {nodes}",
                    "create it in the same way on a node that can run the task, or define it in the mount",
                )
                own = {item.node_id for item in copies if task.node_id and user_of(task) in item.users}
                unusable |= dict.fromkeys(state.nodes.rows.keys() - defined - own, wait)
            for item in copies:
                for other in definitions.tasks_in_the_way(state, requested, item.node_id):
                    if user_of(other) != user_of(task):
                        unusable[item.node_id] = Wait(
                            f"volume {name}, which {user_of(other).name} mounts with other options",
                            "use the same definition, or another name",
                        )
            if (
                not is_local(requested)
                or requested.image_path
                or scratch.is_dispensable(state, task, requested)
            ):
                continue
            for item in copies:
                if writer := _single_writer_of(state, service, task, item):
                    unusable[item.node_id] = Wait(
                        f"{waits.located(state, [name], item.node_id)}, which belongs to {writer.name}",
                        "scale back, or set --volume-affinity shared if the replicas can share the files",
                    )
                is_left = item.left_by and not item.users and name in _unique_volumes(state, service, task)
                if item.moved_to or (is_left and task.slot):
                    node = node_name(state, item.node_id)
                    unusable[item.node_id] = Wait(
                        f"volume {name}, of which node {node} has only an outdated copy",
                        f"accept it with 'swarmpy volume use --node {node} {name}', or remove it with "
                        f"'swarmpy volume rm --node {node} {name}'",
                    )
        return unusable | self._missing(task, service)

    def _missing(self, task: Task, service: Service | None) -> dict[str, Wait]:
        """Return the nodes from which a volume of the task has disappeared, each with its wait."""
        state = self._state
        copies = (item for item in state.volumes_of(user_of(task)) if "{{" in task.template)
        named = (
            item for name in task_volumes(state, task, task.node_id) for item in state.volumes_named(name)
        )
        return {
            volume.node_id: waits.for_missing(state, volume)
            for volume in (*copies, *named)
            if volume.missing
            and (requested := task_volumes(state, task, volume.node_id).get(volume.name))
            and missing.is_needed(state, service, task, requested, volume)
        }

    def _placed_of(self, service_id: str) -> list[Task]:
        if service_id not in self._placed:
            live = (item for item in self._state.tasks_of(service_id) if item.desired <= TaskState.RUNNING)
            self._placed[service_id] = [item for item in live if item.node_id]
        return self._placed[service_id]

    def _occupants_of(self, node_id: str) -> _Occupants:
        if node_id not in self._occupants:
            found = self._occupants[node_id] = _Occupants(set(), {}, [])
            for task in self._state.tasks_on(node_id):
                if holds_resources(task.status.state):
                    found.slots.add(user_of(task))
                    if volume_mounts(task.template):
                        found.with_volumes.append(task)
                    if task.desired > TaskState.RUNNING:
                        found.stopping.setdefault(user_of(task), []).append(task)
        return self._occupants[node_id]


def _unique_volumes(state: ClusterState, service: Service | None, task: Task) -> set[str]:
    """Return the names of the task's volumes of which only the current copy will do."""
    return exclusive_volumes(state, service, task).union(shared.followed_volumes(state, service, task))


def _single_writer_of(
    state: ClusterState, service: Service | None, task: Task, volume: Volume
) -> VolumeUser | None:
    """Return the other replica that had the volume to itself before the task's service was scaled up."""
    if affinity_of(state, service) != AUTO or not task.slot or user_of(task) in volume.users:
        return None
    if volume.name in shared.followed_volumes(state, service, task):
        return None
    writers = (user for user in volume.single_writers if user in volume.users)
    return next((user for user in writers if user.service == task.service_name), None)


def _unavailable(node: Node) -> str:
    return "" if is_active(node) else f"is set to {availability(node).api_name}"


def _requirements(state: ClusterState, task: Task) -> Requirements:
    return placement_requirements(summarize_networks(state), task.template, task.endpoint)


def beside_predecessor(state: ClusterState, service: Service, old: Task, new: Task) -> Task | None:
    """Return `new` as it starts beside `old` in a start-first update, or None if `old` must stop first."""
    new = kept.for_overlap(state, service, old, new)
    if data.contested(state, service, old, new) or sharers_of(state, service):
        return None
    return None if kept_folders.awaited(state, new) or _needs_its_room(state, service, old, new) else new


def _needs_its_room(state: ClusterState, service: Service, old: Task, new: Task) -> bool:
    """Return whether `new` belongs on the node of `old`, and only fits there in its place."""
    node = state.nodes.get(old.node_id)
    if node is None or new.node_id or home_node_id(state, service, new) != node.id or not is_active(node):
        return False
    required = _requirements(state, new)
    tasks = state.tasks_on(node.id)
    beside = build_node_info(node, 0, tasks)
    instead = build_node_info(node, 0, [task for task in tasks if task.id != old.id])
    return (
        passes_static_filters(required, beside)
        and not has_capacity(required, beside, service.id)
        and has_capacity(required, instead, service.id)
    )


def obstacle_at_home(state: ClusterState, task: Task, node_id: str) -> str:
    """Return why a planned task could not take its slot's place on the node with its data, or ""."""
    node = state.nodes.get(node_id)
    if node is None or not is_reachable(node):
        return "is down" if node else "was removed"
    user = user_of(task)
    required = _requirements(state, task)
    staying = (item for item in state.tasks_on(node_id) if item.desired <= TaskState.RUNNING)
    info = build_node_info(node, 0, [item for item in staying if user_of(item) != user])
    if not passes_static_filters(required, info):
        return _UNSUITABLE
    return _unavailable(node) or ("" if has_capacity(required, info, task.service_id) else NO_ROOM)


def with_volume_waits(
    state: ClusterState, task: Task, verdicts: list[NodeVerdict]
) -> tuple[list[NodeVerdict], str]:
    """Return the verdicts for a pending task, and the remedy if it waits for a volume, or else "".

    During such a wait no node fits, and no node has a remedy of its own.
    """

    def info_of(node_id: str) -> NodeInfo | None:
        node = state.nodes.get(node_id)
        return build_node_info(node, 0, state.tasks_on(node_id)) if node is not None else None

    if task.id not in state.tasks or not may_have_data(task):
        return verdicts, ""
    wait = VolumePlacement(state, info_of).decide(task, _requirements(state, task))
    if isinstance(wait, Choice) and wait.wait is not None and task.status.err == wait.wait.reason:
        wait = wait.wait
    if not isinstance(wait, Wait):
        return verdicts, ""
    reason = f"the task waits for {wait.text}"
    change = wait.remedy or f"wait for {wait.text}"
    blocked = [
        NodeVerdict(item.node_id, item.node, fits=False, reasons=(*item.reasons, reason)) for item in verdicts
    ]
    return blocked, change


def can_switch_copy(state: ClusterState, name: str, task: Task) -> bool:
    """Return whether the volume is replicated, and the task could run on its other copy at once."""
    node = replicas.switchover_target(state, name)
    return node is not None and is_active(node) and not static_misfit(state, [task], node)
