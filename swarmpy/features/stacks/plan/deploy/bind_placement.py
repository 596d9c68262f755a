"""Finds the nodes that have a service's bind sources, and expresses them as a constraint on `node.id`.

A writable source may be a database. A service is therefore pinned to the node that has the data, unless its
replicas have separate copies. The deployment is refused if it is unclear which node that is. A source that no
node has is created or awaited, unless that would take a running service down or separate a service from its
data.
"""

import hashlib
import posixpath
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NoReturn

from swarmpy.features.stacks.plan.deploy.model import Bind, OptionalKeys, StackError, Survey
from swarmpy.model import storage
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import compose
from swarmpy.model.labels.volumes import AUTO, NONE, SHARED
from swarmpy.model.labels.volumes import LABEL as AFFINITY_LABEL
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service
from swarmpy.model.specs import ContainerSpec, Mount, ServiceSpec
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan import constraints
from swarmpy.plan.api_socket import is_docker_socket
from swarmpy.plan.scheduler import filters
from swarmpy.plan.volumes import affinity, scratch
from swarmpy.plan.volumes.mounts import has_data, is_local, node_name, requested_volume, task_volumes
from swarmpy.state.cluster_state import ClusterState

_NO_DATA = f"if it holds no data, mount it read-only or set the label {AFFINITY_LABEL}={NONE}"
_CHOOSE = "choose a node with the constraint node.hostname==NAME"


@dataclass(frozen=True, slots=True)
class Placement:
    """The constraints to add to the file's own, and the directories to create as (node ID, path)."""

    constraints: tuple[str, ...] = ()
    own_constraints: tuple[str, ...] = ()
    directories: tuple[tuple[str, str], ...] = ()
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def checked_mounts(spec: ServiceSpec) -> list[Mount]:
    """Return the bind mounts whose sources can be checked. Admission rejects the paths that are invalid."""
    return [
        mount
        for mount in spec.task_template.container.mounts
        if mount.type == "bind" and mount.source.startswith("/") and not is_docker_socket(mount)
        if "{{" not in mount.source and "\0" not in mount.source
    ]


def bound_volumes(container: ContainerSpec) -> list[Mount]:
    """Return the volumes whose `device` is a node's folder, each as a bind mount of that folder."""
    volumes = (mount for mount in container.mounts if mount.type in ("", "volume"))
    return [
        Mount(type="bind", source=path, target=mount.target, read_only=mount.read_only)
        for mount in volumes
        if (path := storage.bound_path(requested_volume(mount).options))
        and "{{" not in path
        and "\0" not in path
    ]


def _sources(container: ContainerSpec) -> set[str]:
    return {mount.source for mount in (*container.mounts, *bound_volumes(container))}


def may_hold_data(mount: Mount, bind: Bind) -> bool:
    """Return whether tasks may keep data in the mount's source."""
    return not mount.read_only and (bool(bind.project_path) or mount.may_be_data)


def is_node_constraint(text: str) -> bool:
    """Return whether the constraint has the form of those that are added for bind sources."""
    return text.startswith(("node.id==", "node.id!="))


class ServiceBinds:
    """Places one service. `homes` has the node of each writable path, and is shared by a stack's services."""

    def __init__(
        self,
        state: ClusterState,
        spec: ServiceSpec,
        binds: Mapping[str, Bind],
        survey: Survey,
        homes: dict[str, str],
        optional: OptionalKeys,
    ) -> None:
        self._optional = optional
        self._state = state
        self._binds = binds
        self._survey = survey
        self._homes = homes
        self._own = spec.task_template.placement.constraints
        self._per_node = spec.mode.api_name.startswith("global")
        self._affinity = spec.labels.get(AFFINITY_LABEL, affinity.affinity_of(state, None))
        self._warnings: list[str] = []
        self._awaited: set[str] = set()
        """The missing sources that the service is deployed without.

        Its tasks are rejected until a node has them.
        """
        self.spec = spec
        self.mounts = checked_mounts(spec)
        old = state.service_named(spec.name)
        self.old: Service | None = old.requested if old else None
        self.nodes = {node.id for node in state.nodes if constraints.node_matches(self._own, node)}
        """The IDs of the nodes that the file allows."""
        self.favoured: set[str] = set()
        """The IDs of the nodes that also suit the services with which this service shares namespaces."""
        names = (one.source for one in spec.task_template.container.mounts if one.type in ("", "volume"))
        copies = (copy for name in names for copy in state.volumes_named(name))
        self._with_volumes = {copy.node_id for copy in copies if is_local(copy) and has_data(copy)}
        """The IDs of the nodes that have the data of the service's named volumes."""
        self.mounts += filter(self._having, bound_volumes(spec.task_template.container))
        tasks = state.tasks_of(old.id) if old else ()
        started = (task for task in tasks if task.status.container_id)
        self._tasks = sorted(
            started, key=lambda task: (task.status.state == TaskState.RUNNING, task.created_at)
        )
        """The tasks that had a container. The last one is running, or else the newest."""
        self._single = not self._per_node and self._has_one_copy()

    def _has_one_copy(self) -> bool:
        """Return whether all tasks must see the same folders.

        Replicas that already have separate ones keep them.
        """
        spec = self.spec
        if (spec.mode.job_counts[0] if spec.is_job else spec.replicas) <= 1:
            return True
        paths = {mount.source for mount in self.mounts if self._holds_data(mount)}
        nodes = {task.slot: task.node_id for task in self._tasks if paths & _sources(task.view.container)}
        shares = self._affinity in (AUTO, SHARED) and not affinity.spreads_on_purpose(spec)
        return shares and spec.labels.get(compose.LABEL) != "false" and len(set(nodes.values())) <= 1

    def precedence(self) -> tuple[bool, bool, bool, int, str]:
        """Return a sort key by which the service with the least choice decides where a shared path is."""
        writes = any(map(self._holds_data, self.mounts))
        return not writes, self.old is None, not self._with_volumes, len(self.nodes), self.spec.name

    def source(self, node_id: str, mount: Mount) -> Source | None:
        """Return what the node has at the mount's source, or None if it could not be checked."""
        return self._survey.sources.get(node_id, {}).get(mount.source)

    def nodes_with_content(self) -> list[set[str]]:
        """Return for each mount the nodes on which its source is not empty."""
        return [{key for key in self._having(one) if not self._known(key, one).empty} for one in self.mounts]

    def allowed_before(self, node_id: str, mount: Mount) -> bool:
        """Return whether the deployed service may already mount the source on the node."""
        return self._mounted_before(mount) and constraints.node_matches(
            self._old_constraints(), self._state.nodes[node_id]
        )

    def must_do_without(self, mount: Mount) -> bool:
        """Return whether an optional file must be left unmounted, because a node lacks it.

        If the service already mounts the file, only the nodes of its running tasks count, so that they are
        not restarted needlessly. A directory does not count as the file: Compose creates one where a file is
        missing.
        """
        lacking = {key for key in self.nodes - self._unchecked(mount) if not self._is_file(key, mount)}
        if self._mounted_before(mount):
            running = {task.node_id for task in self._tasks if task.status.state == TaskState.RUNNING}
            return bool(lacking & running if running else lacking)
        return bool(lacking or (self.old and self._unchecked(mount)))

    def _is_file(self, node_id: str, mount: Mount) -> bool:
        return self._known(node_id, mount).kind == "file"

    def place(self) -> Placement:
        """Decide where the service runs. Raises StackError if it can run nowhere, or not safely."""
        for mount in self.spec.task_template.container.mounts:
            if mount.type == "bind" and "{{" in mount.source:
                self._warnings.append(
                    f"bind source {mount.source} is a template: it is not checked, and ties no task to a node"
                )
        if not self.nodes or not self.mounts:  # admission warns if no node satisfies the constraints
            kept = (text for text in self._old_constraints() if text not in self._own and self.mounts)
            return self._placement(tuple(filter(is_node_constraint, kept)))
        usable = {mount.source: self._usable(mount) for mount in sorted(self.mounts, key=self._holds_data)}
        allowed = self.nodes.intersection(*usable.values()) or self._nodes_to_complete(usable)
        present = [mount for mount in self.mounts if mount.source not in self._awaited]
        data = [mount for mount in present if self._holds_data(mount)]
        missing = [mount for mount in self.mounts if not self._having(mount) and self._may_create(mount)]
        if pinned := bool(data and self._single) or bool(missing and not self._per_node):
            allowed = {min(allowed, key=self._preference)}
            for mount in (*data, *missing):
                self._homes.setdefault(mount.source, *allowed)
        self._check_volumes(allowed)
        for mount in (mount for mount in self.mounts if mount.source in self._awaited):
            self._warn_of_wait(mount, allowed)
        created = sorted(
            {(key, m.source) for key in allowed for m in present if self.source(key, m) == Source()}
        )
        # Pin to a single node even if it is the only one allowed now, since a node that joins later is
        # unlikely to have the source.
        lone = len(allowed) == 1 and (pinned or any(map(self._is_local_to_project, present)))
        if allowed == self.nodes and (not lone or self._names_one_node()):
            return self._placement((), created)
        paths = (
            [m.source for m in data] if pinned else [p for p, keys in usable.items() if keys != self.nodes]
        )
        reason = "it may write to" if pinned and data else "it binds"
        note = f"it runs only on {self._names(allowed)}, because {reason} {', '.join(paths or usable)}"
        constraint = f"node.id=={'|'.join(sorted(allowed))}"
        # The note was already shown when the service was first tied to these nodes.
        if constraint in self._old_constraints():
            return self._placement((constraint,), created)
        return self._placement((constraint,), created, note + self._read_only_hint(data))

    def _placement(
        self, added: tuple[str, ...], created: Iterable[tuple[str, str]] = (), *notes: str
    ) -> Placement:
        return Placement(added, self._own, tuple(created), notes, tuple(dict.fromkeys(self._warnings)))

    # ------------------------------------------------------------ the nodes for one source

    def _usable(self, mount: Mount) -> set[str]:
        """Return the nodes on which the mount finds the right source. Raises StackError if there is none."""
        having = self._having(mount)
        unchecked = self._unchecked(mount)
        if unchecked:
            self._warnings.append(f"bind source {mount.source} was not checked: {self._problems(unchecked)}")
        if self._holds_data(mount) and (holders := self._holders(mount)):
            return holders
        if not self._per_node and self._homes.get(mount.source) in having:
            return {self._homes[mount.source]}
        if self._may_create(mount) and (self._per_node or not having) and unchecked != self.nodes:
            return self.nodes - {key for key in unchecked if not self.allowed_before(key, mount)}
        bind = self._bind(mount)
        digest = hashlib.sha256(bind.data).hexdigest()
        other = {key for key in having if self._known(key, mount).digest != digest}
        if bind.data and mount.read_only and other:
            self._warnings.append(
                f"{mount.source} on {self._names(other)} differs from the project's file and is used as it "
                "is: copy the file there, or remove it there to have it sent"
            )
        # A node without the shared file system may still have its empty mount point.
        having = self._sharing(mount) or having
        if (
            mount.read_only and bind.has_content
        ):  # the Engine creates an empty directory where a source was missing
            having = {key for key in having if not self._known(key, mount).empty} or having
        if not having and self._may_wait(mount, unchecked):
            self._awaited.add(mount.source)
            return self.nodes
        likely = not having or (not bind.project_path and having | unchecked == self.nodes)
        usable = having | {key for key in unchecked if likely or self.allowed_before(key, mount)}
        return usable or self._refuse_missing(mount)

    def _holders(self, mount: Mount) -> set[str]:
        """Return the nodes that have the mount's data, or none if there is no data yet. Raises StackError."""
        path = mount.source
        before = self._used_on(mount)
        filled = {key for key in self._having(mount) if not self._known(key, mount).empty}
        if kept := {key for key in before & self.nodes if self.source(key, mount) != Source()}:
            spare = {key for key in self._unchecked(mount) if self.allowed_before(key, mount)}
            return kept if self._single else kept | spare | (filled or self._having(mount))
        if before & self.nodes and not (self._tasks or self._having(mount) or self._may_create(mount)):
            # The service may never have started. If it has, it must not start on another node.
            self._awaited.add(path)
            return before & self.nodes
        if before & self.nodes or (not filled and any(not self._known(key, mount).empty for key in before)):
            self._refuse(
                f"its data in {path} {'is gone from' if before & self.nodes else 'is on'} "
                f"{self._names(before)}, and it would start without it: copy the data to a node that it may "
                f"use and {_CHOOSE}, or remove the service to start empty; {_NO_DATA}"
            )
        if before and filled:
            self._warnings.append(f"it leaves {path} on {self._names(before)} for another node's copy")
        if self._homes.get(path) in self.nodes:
            return {self._homes[path]}
        if self._single and len({self._known(key, mount).digest for key in filled}) > 1:
            self._refuse(f"{path} has different content on {self._names(filled)}: {_CHOOSE}; {_NO_DATA}")
        # Data in the project's folder on the client's own node is what Compose would use.
        evident = self._survey.local_node in filled and self._bind(mount).project_path
        doubtful = not filled or (self._single and not evident)
        if doubtful and len(self.nodes) > 1 and (unchecked := self._unchecked(mount)):
            self._refuse(
                f"{path} may have data on a node that was not checked ({self._problems(unchecked)}): "
                f"{_CHOOSE}; {_NO_DATA}"
            )
        others = (key for key in self._survey.sources if key not in self.nodes)
        elsewhere = {key for key in others if (one := self._known(key, mount)).exists and not one.empty}
        if elsewhere and not filled:
            self._warnings.append(
                f"it starts with an empty {path}: its constraints exclude {self._names(elsewhere)}, where "
                "that path has data"
            )
        return filled

    def _used_on(self, mount: Mount) -> set[str]:
        """Return the nodes on which the deployed service uses the source."""
        if not self._mounted_before(mount):
            return set()
        tasks = [task for task in self._tasks if mount.source in _sources(task.view.container)]
        texts = (text for text in self._old_constraints() if text.startswith("node.id=="))
        pinned = {key for text in texts for key in text.removeprefix("node.id==").split("|")}
        if len(pinned) == 1:
            return pinned
        if self._single:
            tasks = tasks[-1:]
        return {task.node_id for task in tasks}

    def _may_create(self, mount: Mount) -> bool:
        """Return whether a missing source is created as a directory.

        Unless the file says otherwise, only a new data directory is created. Compose also creates a directory
        for a misspelled file name, which helps nobody.
        """
        bind = self._bind(mount)
        if mount.bind_options and mount.bind_options.create_mountpoint:
            return True
        if bind.has_content or bind.create is not None:
            return bool(bind.create) and not bind.has_content
        if mount.read_only or self._replaces_source(mount) or posixpath.splitext(mount.source)[1]:
            return False
        if bind.project_path:
            return True
        is_own = may_hold_data(mount, bind) or mount.source.startswith("/var/log/")
        is_nowhere = all(self.source(node.id, mount) == Source() for node in self._state.nodes)
        return bind.short_form and is_own and is_nowhere

    def _may_wait(self, mount: Mount, unchecked: set[str]) -> bool:
        """Return whether the service is deployed without a source that none of its nodes is known to have."""
        has_home = any(map(is_node_constraint, self._old_constraints()))
        leaves_data = self._holds_data(mount) and self._replaces_source(mount) and (self._tasks or has_home)
        may_be_there = unchecked == self.nodes or (unchecked and has_home and self._mounted_before(mount))
        return not (self._is_running() or leaves_data or may_be_there)

    def _warn_of_wait(self, mount: Mount, allowed: set[str]) -> None:
        if not all(self._known(key, mount).exists for key in allowed):
            place = "a node" if allowed == self.nodes else self._names(allowed)
            again = ", and then deploy again to keep it with its data" if self._holds_data(mount) else ""
            self._warnings.append(
                f"its tasks cannot start until {place} has the bind source {mount.source}: "
                f"{self._advice(mount, place)}{again}"
            )

    def _refuse_missing(self, mount: Mount) -> NoReturn:
        elsewhere = {key for key in self._survey.sources if self._known(key, mount).exists}
        where = (
            f"only on {self._names(elsewhere)}, which its constraints exclude" if elsewhere else "on no node"
        )
        self._refuse(f"bind source {mount.source} exists {where}: {self._advice(mount, 'a node')}")

    def _advice(self, mount: Mount, place: str) -> str:
        if elsewhere := {key for key in self._survey.sources if self._known(key, mount).exists}:
            return f"copy it from {self._names(elsewhere)}"
        if problem := self._bind(mount).problem:
            return f"copy it to {place} (it is not sent, because {problem})"
        if self._bind(mount).has_content:
            return f"copy it to {place} (only what is in the project's folder and read-only is sent)"
        return f"correct the path, create it on {place}, or set bind.create_host_path to true"

    # ------------------------------------------------------------ the nodes for all sources

    def _nodes_to_complete(self, usable: Mapping[str, set[str]]) -> set[str]:
        """Return the nodes on which the service waits, when no node has all of its sources.

        Raises StackError.
        """
        data = {mount.source for mount in self.mounts if self._holds_data(mount)}
        allowed = self.nodes.intersection(*(usable[path] for path in data))
        if not allowed or self._is_running():
            places = "; ".join(f"{path} is on {self._names(keys)}" for path, keys in usable.items())
            self._refuse(f"no node has all of its bind sources ({places}): copy them to one node")
        self._awaited |= {path for path, keys in usable.items() if not allowed <= keys}
        return allowed

    def _preference(self, node_id: str) -> tuple[bool, bool, bool, bool, bool, bool, bool, str]:
        """Return a sort key: first a node that can run the service, runs it now, or has its volumes."""
        node = self._state.nodes[node_id]
        fits = filters.supports_platform(self.spec.task_template.placement.platforms, node.description)
        current = bool(self._tasks) and self._tasks[-1].node_id == node_id
        return (
            not fits,
            node_id not in self.favoured,
            not current,
            node_id not in self._with_volumes,
            not filters.is_ready(node),
            not self._optional.is_native(node.description.architecture),
            node_id != self._survey.local_node,
            node.hostname,
        )

    def _check_volumes(self, allowed: set[str]) -> None:
        """Refuse to move a running task away from a local volume that the service still mounts."""
        names = {mount.source for mount in self.spec.task_template.container.mounts}
        if self._per_node or self._affinity == NONE:
            return
        for task in self._tasks:
            if task.status.state != TaskState.RUNNING or task.node_id not in self.nodes - allowed:
                continue
            mounted = names & {mount.source for mount in task.view.container.mounts}
            volumes = task_volumes(self._state, task, task.node_id)
            if mounted and any(map(is_local, volumes.values())):
                self._refuse(
                    f"its volume {min(volumes)} is on {self._names([task.node_id])}, but its bind sources "
                    f"are on {self._names(allowed)}: copy them, or use 'swarmpy volume move'"
                )

    def _read_only_hint(self, data: list[Mount]) -> str:
        files = [bind.project_path for mount in data if (bind := self._bind(mount)).has_content]
        is_file = any(self._known(key, mount).kind == "file" for mount in data for key in self.nodes)
        return "; with :ro, a small file is sent to every node" if any(files) and is_file else ""

    # ------------------------------------------------------------ facts

    def _bind(self, mount: Mount) -> Bind:
        return self._binds.get(mount.source, Bind())

    def _known(self, node_id: str, mount: Mount) -> Source:
        return self.source(node_id, mount) or Source()

    def _having(self, mount: Mount) -> set[str]:
        return {key for key in self.nodes if self._known(key, mount).exists}

    def _sharing(self, mount: Mount) -> set[str]:
        return {key for key in self.nodes if self._known(key, mount).shared}

    def _unchecked(self, mount: Mount) -> set[str]:
        return {key for key in self.nodes if self.source(key, mount) is None}

    def _is_local_to_project(self, mount: Mount) -> bool:
        return bool(self._bind(mount).project_path) and not self._sharing(mount)

    def _holds_data(self, mount: Mount) -> bool:
        """Return whether the mount holds data that the service must stay with.

        That is never so for a global service, because its tasks do not move.
        """
        special = any(self._known(key, mount).kind == "other" for key in self.nodes)
        is_node_file = storage.is_beside_system(mount.source) and scratch.applies_to(
            self._state, self.spec.name, self.spec.task_template.container, mount
        )
        stays = self._affinity != NONE and not self._per_node and not is_node_file
        return stays and may_hold_data(mount, self._bind(mount)) and not special and not self._sharing(mount)

    def _mounted_before(self, mount: Mount) -> bool:
        return self.old is not None and mount.source in _sources(self.old.view.task_template.container)

    def _replaces_source(self, mount: Mount) -> bool:
        """Return whether the mount may be a replacement for another source.

        It is if it takes that source's target, or if it is new while a mount with data is removed.
        """
        before = checked_mounts(self.old.view) if self.old else ()
        if any(old.target == mount.target and old.source != mount.source for old in before):
            return True
        mounts = self.spec.task_template.container.mounts
        kept = {path for other in mounts for path in (other.source, other.target)}
        loses_data = any(old.may_be_data and kept.isdisjoint((old.source, old.target)) for old in before)
        return loses_data and not self._mounted_before(mount)

    def _is_running(self) -> bool:
        return any(task.status.state not in TERMINAL for task in self._tasks)

    def _old_constraints(self) -> tuple[str, ...]:
        return self.old.view.task_template.placement.constraints if self.old else ()

    def _names_one_node(self) -> bool:
        parsed = constraints.parse_all(self._own) or ()
        return any(one.equal and one.key.lower() in ("node.id", "node.hostname") for one in parsed)

    def _names(self, node_ids: Iterable[str]) -> str:
        names = sorted(node_name(self._state, key) for key in node_ids)
        return f"{'node' if len(names) == 1 else 'nodes'} {', '.join(names)}"

    def _problems(self, node_ids: set[str]) -> str:
        problems = self._survey.problems
        return "; ".join(
            sorted(problems.get(key) or f"{self._names([key])} did not answer" for key in node_ids)
        )

    def _refuse(self, message: str) -> NoReturn:
        raise StackError("service", self.spec.name, FailedPrecondition(message))
