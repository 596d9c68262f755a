"""Replaces each bind mount of a relative path in a commit: by a volume, a database or delivered files.

No node has the checkout, and the checkout's path is the same for all stacks. So such a source stays a bind
mount only if the stack has the grant for it.
"""

import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from swarmpy.features.git.plan import database_files, path_volumes
from swarmpy.features.stacks.plan.deploy import Bind, Stack, StackError
from swarmpy.features.stacks.plan.deploy.delivery import Delivery, was_delivered
from swarmpy.features.stacks.plan.deploy.model import Remarks
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.model import project_mounts
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.kinds import CONFIG, SECRET
from swarmpy.model.labels import NAMESPACE_LABEL, canary, snapshots
from swarmpy.model.labels.volumes import PLACEHOLDER_FILES
from swarmpy.model.project_mounts import Database, ProjectMounts, below
from swarmpy.model.specs import ContainerSpec, Mount, ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.access.fields import bind_grant
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.volumes.affinity import stays_at_one
from swarmpy.state.cluster_state import ClusterState

MAX_MOUNTS = 500
_FILE_NAME = re.compile(r".+\.(?!d$)[A-Za-z]\w*|\.env.*|\.ht\w+|\.\w+rc|[A-Z]\w+file")
"""The names by which a missing source counts as a file."""


@dataclass(frozen=True, slots=True)
class _Use:
    """A service's mount of a path, which is relative to the repository."""

    spec: ServiceSpec
    mount: Mount
    bind: Bind

    @property
    def service(self) -> str:
        return self.spec.name

    @property
    def path(self) -> str:
        return self.bind.repository_path

    @property
    def target(self) -> str:
        return posixpath.normpath(self.mount.target)

    @property
    def is_outside(self) -> bool:
        """Whether the path is outside the repository.

        The sandbox has no home directory, so ~ is not expanded, and is recognized here.
        """
        return not self.bind.project_path or self.bind.project_path.split("/")[0] == "~"

    @property
    def is_missing(self) -> bool:
        return not (self.bind.entries or self.bind.data or self.bind.problem)

    @property
    def has_files(self) -> bool:
        names = set(map(posixpath.basename, self.files))
        return bool(self.bind.data or self.bind.problem or names - PLACEHOLDER_FILES)

    @property
    def files(self) -> dict[str, bytes]:
        return {one.path: one.data for one in self.bind.entries if one.kind != "directory"}

    @property
    def is_blank_folder(self) -> bool:
        filled = {posixpath.basename(path) for path, data in self.files.items() if data.strip()}
        return bool(self.bind.entries) and "" not in self.files and filled <= PLACEHOLDER_FILES


def resolve(state: ClusterState, stack: Stack, obstacles: Obstacles) -> Stack:
    """Return the stack without bind mounts of relative paths. Raises StackError.

    A mount that can become neither a volume nor delivered files is added to `obstacles`. It is also removed
    from the spec, so that no later check advises a grant for it.
    """
    paths = _Paths(Owner(state, stack.name), stack, obstacles)
    services = tuple((paths.rewrite(text), auth) for text, auth in stack.services)
    files = (*stack.files, *paths.delivery.files.values())
    return replace(stack, services=services, files=files, remarks=paths.remarks)


def _uses(owner: Owner, stack: Stack) -> list[_Use]:
    """Return the mounts of the relative paths that the stack has no grant for. Raises StackError."""
    found = []
    ungranted = set()
    for spec in (service_view(text) for text, _ in stack.services):
        container = spec.task_template.container
        for mount in container.mounts:
            bind = stack.binds.get(mount.source, Bind())
            if mount.type == "bind" and bind.repository_path:
                found.append(_Use(spec, mount, bind))
                if not owner.has_grant(bind_grant(container, mount)):
                    ungranted.add(mount.source)
    if len(found) > MAX_MOUNTS:
        message = f"it has more than {MAX_MOUNTS} mounts of relative paths: mount their folders instead"
        raise StackError("stack", stack.name, InvalidArgument(message))
    return [use for use in found if use.mount.source in ungranted]


class _Paths:
    """Decides what each relative path becomes.

    It considers all services together, because the services that share a path must treat it alike.
    """

    def __init__(self, owner: Owner, stack: Stack, obstacles: Obstacles) -> None:
        self._obstacles = obstacles
        self._owner = owner
        self._uses = _uses(owner, stack)
        self._existing = path_volumes.existing(owner)
        empty = [use for use in self._uses if use.path in self._existing or not use.has_files]
        empty += (use for use in self._uses if not use.mount.read_only and self._is_for_data(use))
        written = {use.path for use in empty if not (use.mount.read_only or use.is_outside)}
        self._volumes = self._existing | written
        for use in empty:
            if any(below(use.path, path) or below(path, use.path) for path in written):
                self._volumes.add(use.path)
        self._databases = self._find_databases()
        self._volumes -= self._databases.keys()
        self._unused_seeds: set[str] = set()
        self._reported: set[str] = set()
        self.delivery = Delivery(stack.name)
        self.remarks: dict[str, Remarks] = {}

    def _is_for_data(self, use: _Use) -> bool:
        """Return whether a committed folder is meant for the data that tasks write."""
        if use.is_blank_folder:
            return True
        if use.bind.problem or not (use.bind.is_ignored and gate_is_open(self._owner.state)):
            return False
        uses = (other for other in self._uses if other.path == use.path)
        return use.path in self._existing or not any(map(self._must_stay_read_only, uses))

    def _find_databases(self) -> dict[str, Database]:
        """Return, by path, where each database file is kept.

        That is the volume of a folder above the file, if there is one, and otherwise a volume for that file
        alone.
        """
        stack = self._owner.stack
        existing = path_volumes.existing(self._owner, path_volumes.FILE)
        labels = (self._deployed(service.name).labels for service in self._owner.own_services)
        linked = {one for found in labels for one in project_mounts.from_labels(found).databases.values()}
        databases = {}
        for path in {use.path for use in self._uses} - self._existing:
            uses = [use for use in self._uses if use.path == path]
            outer = max((other for other in self._volumes if below(path, other)), key=len, default="")
            if path in existing or (not outer and self._becomes_database(uses)):
                name = path_volumes.volume_name(stack, path, path_volumes.FILE)
                databases[path] = Database(name, posixpath.basename(path))
            elif outer:
                inner = Database(path_volumes.volume_name(stack, outer), below(path, outer))
                is_blank = not database_files.content(uses[0].bind)
                if inner in linked or (is_blank and self._becomes_database(uses)):
                    databases[path] = inner
        return databases

    def _becomes_database(self, uses: list[_Use]) -> bool:
        """Return whether the mounts of one path are those of a database file that tasks write to."""
        if all(use.mount.read_only for use in uses):
            return False
        for use in uses:
            if use.is_outside or not database_files.is_database(use.bind, use.target):
                return False
            if self._link_obstacle(use) or self._must_stay_read_only(use):
                return False
        return True

    def _link_obstacle(self, use: _Use) -> str:
        own = {other.mount.target for other in self._uses if other.service == use.service}
        return database_files.link_obstacle(use.spec.task_template.container, use.target, own)

    def _must_stay_read_only(self, use: _Use) -> bool:
        """Return whether a committed path must stay read-only, because its tasks may not fit on one volume.

        That applies to a service with canaries. It also applies where the deployed service already gets the
        path read-only, and either may have several replicas, or shares the path with another service. Sharing
        does not count for a folder in which git ignores new files.
        """
        if use.is_missing:
            return False
        if canary.LABEL in use.spec.labels:
            return True
        service = self._owner.state.service_named(use.service)
        deployed = self._deployed(use.service)
        sent = {*project_mounts.from_labels(deployed.labels).bundles, *(one.path for one in deployed.files)}
        if service is None or use.target not in sent:
            return False
        users = {one.service for one in self._uses if one.path == use.path or below(use.path, one.path)}
        is_shared_file = len(users) > 1 and not use.bind.is_ignored
        return is_shared_file or not (service.view.is_job or stays_at_one(service.requested))

    def _problem(self, use: _Use) -> str:
        if use.is_outside:
            advice = use.bind.problem or "move it there, or use a named volume"
            return f"is outside the repository: {advice}"
        if "{{" in use.mount.source or "{{" in use.target:
            return "is a relative path, and cannot be used with a template: use a named volume"
        if use.path in self._databases and (obstacle := self._link_obstacle(use)):
            return f"is a database, which needs a link there, but {obstacle}: give it another target"
        if use.path in self._existing or use.path in self._databases:
            return ""
        if use.bind.problem:
            return (
                f"cannot be sent to the nodes, because {use.bind.problem}: copy what it needs of "
                f"{_shown(use.path)} into the image and remove the mount, or mount less"
            )
        if not use.is_missing:
            return ""
        missing = f"is {_shown(use.path)}, which is not in the commit"
        if _FILE_NAME.fullmatch(posixpath.basename(use.path)) and not use.bind.create:
            return (
                f"{missing}: commit the file, use a secret, or for a file that tasks write, mount its "
                f"folder; if it is a folder, commit {use.path}/.gitkeep"
            )
        if use.path not in self._volumes:
            return f"{missing}, and which no service writes to: commit it, or correct the path"
        if use.bind.create is False:
            return f"{missing}, and create_host_path is false: commit {use.path}/.gitkeep"
        return ""

    def rewrite(self, text: str) -> str:
        """Return a service's spec with its volumes and files. Raises StackError."""
        view = service_view(text)
        uses = [use for use in self._uses if use.service == view.name]
        if not uses:
            return text
        spec = parse_spec(text)
        container = spec["TaskTemplate"]["ContainerSpec"]
        for use in list(uses):
            if problem := self._problem(use):
                error = InvalidArgument(f"the source of {use.target} {problem}")
                self._obstacles.add_error("service", view.name, error)
                container["Mounts"] = [
                    one for one in container["Mounts"] if one["Target"] != use.mount.target
                ]
                uses.remove(use)
        notes = self._mount_volumes(view, spec, uses)
        notes += self._link_databases(view, spec, uses)
        for use in uses:
            if use.path not in self._volumes and use.path not in self._databases:
                note = self.delivery.replace_mount(spec, use.mount.target, use.bind)
                if not was_delivered(self._owner.stack, use.bind, self._deployed(use.service)):
                    notes.append(note)
        self.remarks[view.name] = Remarks(tuple(notes), tuple(filter(None, map(self._warning, uses))))
        return compact_json(spec)

    def _mount_volumes(self, view: ServiceSpec, spec: dict[str, Any], uses: list[_Use]) -> list[str]:
        """Put the volumes and their committed files in `spec`, and return a note for each new volume."""
        container = spec["TaskTemplate"]["ContainerSpec"]
        wanted = [(use.mount.target, use.path, use) for use in uses if use.path in self._volumes]
        wanted += self._nested(view.task_template.container, uses, self._volumes)
        for use in uses:
            database = self._databases.get(use.path)
            if database and (outer := path_volumes.path_of(self._owner.stack, database.volume)):
                wanted.append((database.mount_target, outer, use))
        if not wanted:
            return []
        mounts = {mount["Target"]: mount for mount in container["Mounts"]}
        for target, path, use in wanted:
            name = path_volumes.volume_name(self._owner.stack, path)
            mounts[target] = self._volume_mount(name, target, read_only=use.mount.read_only)
        container["Mounts"] = list(mounts.values())
        paths = {path_volumes.volume_name(self._owner.stack, path): path for _, path, _ in wanted}
        folders = {name: self._folders(path) for name, path in paths.items()}
        placeholders = {name: files for name, path in paths.items() if (files := self._placeholders(path))}
        label = ProjectMounts(folders=folders, placeholders=placeholders)
        container.setdefault("Labels", {})[project_mounts.LABEL] = label.encode()
        for name, path in paths.items():
            source = next((use for use in self._uses if use.path == path), None)
            if source and self._has_new_files(source) and self._is_for_data(source):
                self.delivery.replace_mount(spec, project_mounts.committed_target(name), source.bind)
        before = {mount.source for mount in self._deployed(view.name).mounts}
        return [f"{_shown(path)} is the volume {name}" for name, path in paths.items() if name not in before]

    def _link_databases(self, view: ServiceSpec, spec: dict[str, Any], uses: list[_Use]) -> list[str]:
        """Replace the mounts of database files in `spec` by links into their volumes.

        Return a note for each database that the deployed service does not have yet.
        """
        container = spec["TaskTemplate"]["ContainerSpec"]
        stack = self._owner.stack
        apart = {path for path, one in self._databases.items() if not path_volumes.path_of(stack, one.volume)}
        wanted = [(use.target, use.path, use) for use in uses if use.path in self._databases]
        wanted += self._nested(view.task_template.container, uses, apart)
        if not wanted:
            return []
        mounts = {posixpath.normpath(mount["Target"]): mount for mount in container["Mounts"]}
        links = {}
        for target, path, use in sorted(wanted, key=lambda item: not item[2].mount.read_only):
            database = self._databases[path]
            mounts.pop(target, None)
            at = database.mount_target
            mounts[at] = self._volume_mount(database.volume, at, read_only=use.mount.read_only)
            folder = mounts.get(target.removesuffix(f"/{database.path}"), {})
            if folder.get("Source") != database.volume:  # otherwise the file itself is there
                links[target] = database
        container["Mounts"] = list(mounts.values())
        labels = container.setdefault("Labels", {})
        label = project_mounts.from_labels(labels)
        labels[project_mounts.LABEL] = msgspec.structs.replace(label, databases=links).encode()
        paths = sorted({path for _, path, _ in wanted})
        for path in sorted(apart.intersection(paths)):
            self._deliver_seed(spec, path)
        before = {mount.source for mount in self._deployed(view.name).mounts}
        return [
            f"{_shown(path)} is a database, and is kept in the volume {self._databases[path].volume}"
            for path in paths
            if self._databases[path].volume not in before
        ]

    def _deliver_seed(self, spec: dict[str, Any], path: str) -> None:
        """Deliver the committed database file, which is the initial content of a new volume.

        If the volume exists already and the commit changes the file, record that for a warning.
        """
        bind = next(use.bind for use in self._uses if use.path == path)
        if not database_files.content(bind):
            return
        delivery = Delivery(self._owner.stack)
        delivery.replace_mount(spec, self._databases[path].seed_target, bind)
        self.delivery.files |= delivery.files
        state = self._owner.state
        for name, (kind, _, data) in delivery.files.items():
            stored = state.named(SECRET, name) if kind == "secret" else state.named(CONFIG, name)
            if state.volumes_named(self._databases[path].volume) and (stored is None or stored.data != data):
                self._unused_seeds.add(path)

    def _nested(
        self, container: ContainerSpec, uses: list[_Use], paths: set[str]
    ) -> Iterator[tuple[str, str, _Use]]:
        """Yield (target, path, use) for each of `paths` that lies inside a folder which the container mounts.

        A mount of the whole project is meant for the code. It does not get the volumes that only other
        services mount, because such a volume would tie the service to the node of, say, the database.
        """
        taken = {posixpath.normpath(mount.target) for mount in container.mounts}
        taken.update(file.path for file in container.files)
        own = {use.path for use in uses}
        for use in uses:
            is_whole = "." in (use.path, use.bind.project_path)
            candidates = paths & own if is_whole else paths
            for path in sorted(candidates):
                if relative := below(path, use.path):
                    target = f"{use.target}/{relative}"
                    inner = (other for other in taken if below(other, use.target))
                    if not any(target == other or below(target, other) for other in inner):
                        yield target, path, use

    def _volume_mount(self, name: str, target: str, *, read_only: bool) -> dict[str, Any]:
        """Return a volume mount with NoCopy, so that it hides the image's files as a bind mount would."""
        stack = self._owner.stack
        labels = {NAMESPACE_LABEL: stack}
        if (follow := self._owner.state.follows.get(stack)) and follow.parent:
            labels[snapshots.VOLUME_LABEL] = "false"
        return {
            "Type": "volume",
            "Source": name,
            "Target": target,
            "ReadOnly": read_only,
            "VolumeOptions": {"NoCopy": True, "Labels": labels},
        }

    def _folders(self, path: str) -> tuple[str, ...]:
        """Return the committed folders of a volume, and the mount points of the volumes within it."""
        entries = next((use.bind.entries for use in self._uses if use.path == path), ())
        folders = {entry.path for entry in entries if entry.kind == "directory"}
        folders.update(below(other, path) for other in self._volumes)
        return tuple(sorted(folders - {""}))

    def _placeholders(self, path: str) -> dict[str, bytes]:
        """Return the placeholder files that the deployed specs list for a path's volume.

        The new specs keep them, because a changed label would restart the tasks.
        """
        name = path_volumes.volume_name(self._owner.stack, path)
        labels = (self._deployed(service.name).labels for service in self._owner.own_services)
        found = (project_mounts.from_labels(one).placeholders.get(name) for one in labels)
        return next(filter(None, found), {})

    def _has_new_files(self, use: _Use) -> bool:
        """Return whether the commit has files at the path, other than the placeholders already deployed.

        Markers such as .gitkeep do not count, because a database initializes only an empty volume.
        """
        return use.has_files and (not use.files or use.files != self._placeholders(use.path))

    def _warning(self, use: _Use) -> str:
        if use.path in self._reported:
            return ""
        if use.path in self._unused_seeds:
            self._reported.add(use.path)
            return (
                f"{_shown(use.path)} is kept in a volume, so tasks do not get the newly committed file: "
                "if commits should replace it, give it another name and mount it with :ro"
            )
        if use.path in self._databases:
            return ""
        if use.path in self._volumes:
            if not self._has_new_files(use) or self._is_for_data(use):
                return ""
            self._reported.add(use.path)
            return (
                f"{_shown(use.path)} stays a volume, so tasks do not get the files that are committed there: "
                "have git ignore new files in it, or move those to another folder, and mount that"
            )
        if use.mount.read_only or was_delivered(self._owner.stack, use.bind, self._deployed(use.service)):
            return ""
        self._reported.add(use.path)
        return (
            f"{use.target} is read-only, because its content comes from the commit: add :ro. If tasks must "
            "write to a folder, have git ignore every new file in it, or mount a volume"
        )

    def _deployed(self, name: str) -> ContainerSpec:
        service = self._owner.state.service_named(name)
        return service.requested.view.task_template.container if service else ContainerSpec()


def _shown(path: str) -> str:
    return "the repository" if path == "." else f"./{path}"
