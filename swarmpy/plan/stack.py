"""Stack deployment: from the objects that a stack should have to the commands that get there.

Every command is first admitted on a draft of the cluster state. So a stack with any invalid part is refused
as a whole before anything changes, and the same pass yields the diff for `stack deploy --plan`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

import msgspec

from swarmpy.model import commands as c
from swarmpy.model import ids
from swarmpy.model.errors import AlreadyExists, NotFound, Refusal
from swarmpy.model.kinds import NETWORK, REGISTRY, SERVICE, Kind
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Network, Service
from swarmpy.model.specs import (
    FileReference,
    Mount,
    NetworkSpec,
    compact,
    file_view,
    network_view,
    parsed,
    service_view,
)
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.admission.network import without_removed
from swarmpy.plan.allocator.attachments import USABLE
from swarmpy.plan.orchestrator import update
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.progress import gave_up
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.state.snapshot import Snapshot

NAMESPACE_LABEL = "com.docker.stack.namespace"


@dataclass(frozen=True, slots=True)
class Stack:
    """The specs of a stack's objects. Services refer to networks, secrets and configs by name."""

    name: str
    networks: tuple[str, ...] = ()
    files: tuple[tuple[Literal["secret", "config"], str, bytes], ...] = ()
    """The kind, spec and data of each secret and config."""
    services: tuple[tuple[str, str], ...] = ()
    """The spec and registry credentials of each service."""
    prune: bool = False


@dataclass(frozen=True, slots=True)
class Difference:
    """A field that changes; None stands for absent."""

    path: str
    old: Any
    new: Any


@dataclass(frozen=True, slots=True)
class Step:
    """What happens to one object: "create", "update", "remove", or "keep", which has no command."""

    kind: str
    name: str
    action: str
    id: str
    command: c.AnyCommand | None = None
    differences: tuple[Difference, ...] = ()
    restarts: int = 0
    """Tasks that will be replaced."""
    warnings: tuple[str, ...] = ()


class StackError(Exception):
    """An object of the stack was refused."""

    def __init__(self, kind: str, name: str, refusal: Refusal) -> None:
        super().__init__(f"{kind} {name}: {refusal.message}")
        self.kind, self.name, self.refusal = kind, name, refusal


def plan(now: int, world: Snapshot, stack: Stack, seed: str) -> list[Step]:
    """The steps, in the order in which to submit them. New IDs derive from `seed`. Raises StackError."""
    draft = _Draft(now, without_removed(world), stack, seed)
    wanted = {service_view(spec).name for spec, _ in stack.services}
    for service in services_of(world, stack.name) if stack.prune else ():
        if service.name not in wanted:
            draft.admit("service", service.name, "remove", c.RemoveService(service=service.id))
    for spec in stack.networks:
        draft.network(spec)
    for kind, spec, data in stack.files:
        draft.file(kind, spec, data, wanted)
    pending = list(stack.services)
    while pending:  # a service may need a port that a later one gives up
        refused = [(one, error) for one in pending if (error := draft.try_service(*one))]
        if len(refused) == len(pending):
            raise refused[0][1]
        pending = [one for one, _ in refused]
    return draft.steps


def services_of(world: Snapshot, namespace: str) -> list[Service]:
    """The services of a stack, by name."""
    found = (one for one in world.services if one.view.labels.get(NAMESPACE_LABEL) == namespace)
    return sorted(found, key=lambda one: one.name)


def differences(old: Any, new: Any, path: str = "") -> Iterator[Difference]:
    """The fields in which two typed specs differ. An absent field equals its default."""
    if old == new:
        return
    if isinstance(old, msgspec.Struct) and type(old) is type(new):
        for field in msgspec.structs.fields(old):
            inner = f"{path}.{field.encode_name}".lstrip(".")
            yield from differences(getattr(old, field.name), getattr(new, field.name), inner)
    elif isinstance(old, dict) and isinstance(new, dict):
        for key in sorted(old.keys() | new.keys()):
            yield from differences(old.get(key), new.get(key), f"{path}[{key}]")
    elif isinstance(old, tuple) and isinstance(new, tuple) and (keyed := _keyed(path, old, new)):
        yield from differences(keyed[0], keyed[1], path)
    else:
        yield Difference(path, msgspec.to_builtins(old), msgspec.to_builtins(new))


def _keyed(path: str, *lists: tuple[Any, ...]) -> list[dict[str, Any]] | None:
    """Variables by name and files by path, unless that would hide the difference."""
    if path.endswith(".Env"):
        keyed = [dict(entry.partition("=")[::2] for entry in one) for one in lists]
    else:
        keyed = [{entry.path: entry for entry in one if isinstance(entry, FileReference)} for one in lists]
    return keyed if keyed[0] != keyed[1] else None


class _Draft:
    """The cluster state as it would be after the steps so far."""

    def __init__(self, now: int, world: Snapshot, stack: Stack, seed: str) -> None:
        self.now, self.world, self.stack, self.seed = now, world, stack, seed
        self.steps: list[Step] = []

    def admit(self, kind: str, name: str, action: str, command: c.AnyCommand) -> None:
        """Add the command as a step, unless it would change nothing."""
        before = self.world
        try:
            changes, result = admit(self.now, before, command, {})
        except Refusal as refusal:
            raise StackError(kind, name, refusal) from None
        self.world = before.evolve(changes, at=self.now)
        old, new = before.named(REGISTRY[kind], name), self.world.named(REGISTRY[kind], name)
        found = tuple(differences(old.view, new.view)) if old and new else ()
        if kind != "service" and old and new and old.id != new.id:
            found += (Difference("Revision", old.revision, new.revision),)
        restarts = self._restarts(new) if kind == "service" and old and new else 0
        warnings = (*result.warnings, *(_unpinned_volumes(before, new) if isinstance(new, Service) else ()))
        if changes:
            self.steps.append(Step(kind, name, action, result.id, command, found, restarts, warnings))
        else:
            self.steps.append(Step(kind, name, "keep", result.id))
        if isinstance(command, c.ReviseFile):  # services outside the stack file that use it are updated too
            for one in self.world.services:
                if one is not (was := before.services[one.id]):
                    moved = tuple(differences(was.view, one.view))
                    self.steps.append(
                        Step("service", one.name, "update", one.id, None, moved, self._restarts(one))
                    )

    def network(self, text: str) -> None:
        """Create the network. As in Swarm, one that exists is never changed."""
        spec = network_view(text)
        if (old := self._own(NETWORK, spec.name)) is None:
            self.admit(
                "network", spec.name, "create", c.CreateNetwork(id=self._id("network", spec.name), spec=text)
            )
        else:
            self.steps.append(Step("network", spec.name, "keep", old.id, warnings=_kept_network(old, spec)))

    def file(self, kind: Literal["secret", "config"], text: str, data: bytes, services: set[str]) -> None:
        """Create the secret or config, or store a new revision. The stack's `services` move to it with their
        own update, so that one rollback undoes the whole deployment."""
        name = file_view(text).name
        key = self._id(kind, name)
        if (old := self.world.named(REGISTRY[kind], name)) is None:
            self.admit(kind, name, "create", c.CreateFile(kind=kind, id=key, spec=text, data=data))
            return
        if (old.data, old.view.templated) != (data, file_view(text).templated):
            self._own(REGISTRY[kind], name)
        skip = tuple(one.id for one in self.world.services if one.name in services or old.data == data)
        self.admit(
            kind,
            name,
            "update",
            c.ReviseFile(kind=kind, id=old.id, new_id=key, data=data, spec=text, skip=skip),
        )

    def try_service(self, text: str, auth: str) -> StackError | None:
        """Create or update the service; the error if it is refused."""
        try:
            self._service(service_view(text).name, parsed(text), auth)
        except StackError as error:
            return error
        return None

    def _service(self, name: str, spec: dict[str, Any], auth: str) -> None:
        self._resolve_files(name, spec)
        for one in service_view(compact(spec)).task_template.networks:
            known = one.target in USABLE or one.target in self.world.networks
            if not known and self.world.network_named(one.target) is None:
                command = f"swarmpy network create -d overlay {one.target}"
                why = f"network {one.target} not found; create it with '{command}'"
                raise StackError("service", name, NotFound(why))
        if (old := self._own(SERVICE, name)) is None:
            create = c.CreateService(id=self._id("service", name), spec=compact(spec), auth=auth)
            self.admit("service", name, "create", create)
            return
        spec.setdefault("TaskTemplate", {})["ForceUpdate"] = old.view.task_template.force_update
        if any(
            port.host_ip for port in old.view.ports
        ):  # a port that names no address would keep its old one
            for port in spec.get("EndpointSpec", {}).get("Ports", ()):
                port.setdefault("HostIP", "")
        before = self.world
        self.admit(
            "service",
            name,
            "update",
            c.UpdateService(service=old.id, version=old.version, spec=compact(spec), auth=auth),
        )
        paused = old.update is not None and old.update.state in update.PAUSED
        failed_job = not mode_of(old).rolling and gave_up(before, old)
        if not (self.steps[-1].differences or paused or failed_job or auth not in ("", old.auth)):
            self.world, self.steps[-1] = before, Step("service", name, "keep", old.id)

    def _resolve_files(self, service: str, spec: dict[str, Any]) -> None:
        container = spec.get("TaskTemplate", {}).get("ContainerSpec", {})
        for word in ("Secret", "Config"):
            for reference in container.get(f"{word}s", ()):
                kind, name = word.lower(), reference.get(f"{word}Name", "")
                if (found := self.world.named(REGISTRY[kind], name)) is None:
                    why = f"{kind} not found: {name}; create it with 'swarmpy {kind} create {name} FILE'"
                    raise StackError("service", service, NotFound(why))
                reference[f"{word}ID"] = found.id

    def _own(self, kind: Kind[Any], name: str) -> Any:
        """The stack's object of that name, if any. Another owner's is not taken over."""
        found = self.world.named(kind, name)
        if found is not None and found.view.labels.get(NAMESPACE_LABEL) != self.stack.name:
            why = "it exists but is not part of this stack: remove it, or use another name"
            why += "" if kind is SERVICE else ", or declare it as external"
            raise StackError(kind.name, name, AlreadyExists(why))
        return found

    def _restarts(self, service: Service) -> int:
        if not (mode := mode_of(service)).rolling:
            return mode.total(self.world, service)
        tasks = (task for task in self.world.tasks_of(service.id) if task.desired <= TaskState.RUNNING)
        return sum(is_dirty(service, task, self.world.nodes.get(task.node_id)) for task in tasks)

    def _id(self, kind: str, name: str) -> str:
        return ids.derive(self.seed, kind, name)


def _unpinned_volumes(world: Snapshot, service: Service) -> list[str]:
    """Warnings for node-local volumes whose task may be placed on another node, where they are empty."""
    template = service.view.task_template
    by_role_only = all(
        one.lower().startswith(("node.role", "node.platform")) for one in template.placement.constraints
    )
    if len(world.nodes) < 2 or mode_of(service).per_node or not by_role_only:
        return []
    return [
        f"volume {one.source} is local to each node, so a task that moves finds it empty: pin the service "
        "to a node with deploy.placement.constraints"
        for one in template.container.mounts
        if one.type in ("", "volume") and one.source and not _is_shared(one)
    ]


def _is_shared(mount: Mount) -> bool:
    driver = mount.volume_options.driver_config if mount.volume_options else None
    return driver is not None and (driver.name not in ("", "local") or bool(driver.options))


def _kept_network(network: Network, wanted: NetworkSpec) -> tuple[str, ...]:
    fields = ("driver", "internal", "attachable", "enable_ipv6", "options", "labels")
    changed = [name for name in fields if getattr(network.view, name) != getattr(wanted, name)]
    if [one.subnet for one in network.view.ipam.config] != [one.subnet for one in wanted.ipam.config]:
        changed.append("subnets")
    why = f"an existing network is not changed ({', '.join(changed)}): remove the stack and deploy it again"
    return (why,) if changed else ()
