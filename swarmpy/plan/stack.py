"""Stack deployment: computes the commands that bring a stack to its desired state.

Every command is first admitted on a draft of the cluster state. A stack with any invalid part is therefore
rejected before anything changes, and the same pass yields the diff for `stack deploy --plan`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, Literal

import msgspec

from swarmpy.model import commands as c
from swarmpy.model import ids
from swarmpy.model.errors import AlreadyExists, ClusterError, InvalidArgument, NotFound
from swarmpy.model.images import LABEL as IMAGE_LABEL
from swarmpy.model.images import pushed_id
from swarmpy.model.kinds import NETWORK, REGISTRY, SERVICE, Kind
from swarmpy.model.labels import dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Network, Service
from swarmpy.model.specs import (
    FileReference,
    NetworkSpec,
    compact_json,
    file_view,
    network_view,
    parse_spec,
    service_view,
)
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.admission.network import without_removed
from swarmpy.plan.allocator.attachments import SERVICE_PREDEFINED
from swarmpy.plan.autoscale.policy import policy_of
from swarmpy.plan.orchestrator import update
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.progress import has_exhausted_restarts
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.state.snapshot import ClusterState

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
    """A changed field; None means absent."""

    path: str
    old: Any
    new: Any


@dataclass(frozen=True, slots=True)
class Step:
    """The action for one object: "create", "update", "remove", or "keep", which has no command."""

    kind: str
    name: str
    action: str
    id: str
    command: c.AnyCommand | None = None
    differences: tuple[Difference, ...] = ()
    restarts: int = 0
    """Number of tasks that will be replaced."""
    warnings: tuple[str, ...] = ()
    stage: int = 0
    """A step must be stored before any of a later stage is submitted."""


class StackError(Exception):
    """An object in the stack failed admission."""

    def __init__(self, kind: str, name: str, error: ClusterError) -> None:
        super().__init__(f"{kind} {name}: {error.message}")
        self.kind, self.name, self.error = kind, name, error


def plan(now: int, state: ClusterState, stack: Stack, seed: str) -> list[Step]:
    """Return the steps in submission order. New IDs derive from `seed`. Raises StackError."""
    draft = _DeploymentDraft(now, without_removed(state), stack, seed)
    service_names = {service_view(spec).name for spec, _ in stack.services}
    for service in stack_services(state, stack.name) if stack.prune else ():
        if service.name not in service_names:
            draft.admit("service", service.name, "remove", c.RemoveService(service=service.id))
    for spec in stack.networks:
        draft.ensure_network(spec)
    for kind, spec, data in stack.files:
        draft.ensure_file(kind, spec, data, service_names)
    _deploy_services(draft, stack)
    return draft.steps


def _deploy_services(draft: _DeploymentDraft, stack: Stack) -> None:
    """Add the steps of the services, each in a later stage than its dependencies. Otherwise a job's earlier
    run could release an update that is meant to wait for its next one.
    """
    services = {service_view(spec).name.lower(): (spec, auth) for spec, auth in stack.services}
    graph = {
        name: [other for other in dependencies.from_labels(service_view(spec).labels) if other in services]
        for name, (spec, _) in services.items()
    }
    if cycle := dependencies.find_cycle(graph):
        name = service_view(services[cycle[0]][0]).name
        raise StackError("service", name, InvalidArgument(dependencies.cycle_message(cycle)))
    pending, stage = list(stack.services), 0
    while pending:  # a rejected service is tried again: it may need a port that a later one releases
        names = [service_view(spec).name.lower() for spec, _ in pending]
        ready = [item for item, name in zip(pending, names, strict=True) if not {*graph[name]} & {*names}]
        first = len(draft.steps)
        rejected = {item: error for item in ready if (error := draft.try_deploy_service(*item))}
        if len(rejected) == len(ready):
            raise rejected[ready[0]]
        draft.steps[first:] = [replace(step, stage=stage) for step in draft.steps[first:]]
        deployed = {*ready} - rejected.keys()
        pending, stage = [item for item in pending if item not in deployed], stage + 1


def stack_services(state: ClusterState, namespace: str) -> list[Service]:
    """Return the services of a stack, sorted by name."""
    found = (service for service in state.services if service.view.labels.get(NAMESPACE_LABEL) == namespace)
    return sorted(found, key=lambda item: item.name)


def differences(old: Any, new: Any, path: str = "") -> Iterator[Difference]:
    """Yield the fields in which two typed specs differ. An absent field equals its default."""
    if old == new:
        return
    if isinstance(old, msgspec.Struct) and type(old) is type(new):
        for field in msgspec.structs.fields(old):
            inner = f"{path}.{field.encode_name}".lstrip(".")
            yield from differences(getattr(old, field.name), getattr(new, field.name), inner)
    elif isinstance(old, dict) and isinstance(new, dict):
        for key in sorted(old.keys() | new.keys()):
            yield from differences(old.get(key), new.get(key), f"{path}[{key}]")
    elif isinstance(old, tuple) and isinstance(new, tuple) and (keyed := _index_entries(path, old, new)):
        yield from differences(keyed[0], keyed[1], path)
    else:
        yield Difference(path, msgspec.to_builtins(old), msgspec.to_builtins(new))


def _index_entries(path: str, *lists: tuple[Any, ...]) -> list[dict[str, Any]] | None:
    """Key environment variables by name and files by path. Return None if that would hide the difference."""
    if path.endswith(".Env"):
        keyed = [dict(entry.partition("=")[::2] for entry in item) for item in lists]
    else:
        keyed = [{entry.path: entry for entry in item if isinstance(entry, FileReference)} for item in lists]
    return keyed if keyed[0] != keyed[1] else None


class _DeploymentDraft:
    """The cluster state as it would be after the steps so far."""

    def __init__(self, now: int, state: ClusterState, stack: Stack, seed: str) -> None:
        self.now, self.state, self.stack, self.seed = now, state, stack, seed
        self.steps: list[Step] = []

    def admit(self, kind: str, name: str, action: str, command: c.AnyCommand) -> None:
        """Add the command as a step, unless it would change nothing."""
        before = self.state
        try:
            changes, result = admit(self.now, before, command, {})
        except ClusterError as error:
            raise StackError(kind, name, error) from None
        self.state = before.with_changes(changes, at=self.now)
        old, new = before.named(REGISTRY[kind], name), self.state.named(REGISTRY[kind], name)
        if isinstance(old, Service) and isinstance(new, Service):
            old, new = old.requested, new.requested
        diff = tuple(differences(old.view, new.view)) if old and new else ()
        if kind != "service" and old and new and old.id != new.id:
            diff += (Difference("Revision", old.revision, new.revision),)
        restarts = self._count_restarts(new) if kind == "service" and old and new else 0
        if changes:
            self.steps.append(Step(kind, name, action, result.id, command, diff, restarts, result.warnings))
        else:
            self.steps.append(Step(kind, name, "keep", result.id))
        if isinstance(command, c.ReviseFile):  # services outside the stack file that use it are updated too
            for service in self.state.services:
                if service is not (previous := before.services[service.id]):
                    service_diff = tuple(differences(previous.requested.view, service.requested.view))
                    self.steps.append(
                        Step(
                            "service",
                            service.name,
                            "update",
                            service.id,
                            None,
                            service_diff,
                            self._count_restarts(service.requested),
                        )
                    )

    def ensure_network(self, text: str) -> None:
        """Create the network if it is missing. As in Swarm, an existing network is never changed."""
        spec = network_view(text)
        if (old := self._find_owned(NETWORK, spec.name)) is None:
            self.admit(
                "network",
                spec.name,
                "create",
                c.CreateNetwork(id=self._derive_id("network", spec.name), spec=text),
            )
        else:
            self.steps.append(
                Step("network", spec.name, "keep", old.id, warnings=_unchanged_network_warnings(old, spec))
            )

    def ensure_file(
        self, kind: Literal["secret", "config"], text: str, data: bytes, services: set[str]
    ) -> None:
        """Create the secret or config, or store a new revision. The stack's `services` switch to it in their
        own update, so that one rollback undoes the whole deployment.
        """
        name = file_view(text).name
        key = self._derive_id(kind, name)
        if (old := self.state.named(REGISTRY[kind], name)) is None:
            self.admit(kind, name, "create", c.CreateFile(kind=kind, id=key, spec=text, data=data))
            return
        if (old.data, old.view.templated) != (data, file_view(text).templated):
            self._find_owned(REGISTRY[kind], name)
        skip = tuple(
            service.id for service in self.state.services if service.name in services or old.data == data
        )
        self.admit(
            kind,
            name,
            "update",
            c.ReviseFile(kind=kind, id=old.id, new_id=key, data=data, spec=text, skip=skip),
        )

    def try_deploy_service(self, text: str, auth: str) -> StackError | None:
        """Create or update the service. Return the error if admission fails."""
        try:
            self._deploy_service(service_view(text).name, parse_spec(text), auth)
        except StackError as error:
            return error
        return None

    def _deploy_service(self, name: str, spec: dict[str, Any], auth: str) -> None:
        self._resolve_files(name, spec)
        self._require_pushed_image(name, spec)
        for network in service_view(compact_json(spec)).task_template.networks:
            known = network.target in SERVICE_PREDEFINED or network.target in self.state.networks
            if not known and self.state.network_named(network.target) is None:
                command = f"swarmpy network create -d overlay {network.target}"
                message = f"network {network.target} not found; create it with '{command}'"
                raise StackError("service", name, NotFound(message))
        if (old := self._find_owned(SERVICE, name)) is None:
            create = c.CreateService(id=self._derive_id("service", name), spec=compact_json(spec), auth=auth)
            self.admit("service", name, "create", create)
            return
        old = old.requested
        spec.setdefault("TaskTemplate", {})["ForceUpdate"] = old.view.task_template.force_update
        if policy_of(old.view) and policy_of(service_view(compact_json(spec))):
            spec["Mode"] = {"Replicated": {}}  # the file's count is only the initial one
        if any(
            port.host_ip for port in old.view.ports
        ):  # a port without HostIP would otherwise keep its old one
            for port in spec.get("EndpointSpec", {}).get("Ports", ()):
                port.setdefault("HostIP", "")
        before = self.state
        self.admit(
            "service",
            name,
            "update",
            c.UpdateService(service=old.id, version=old.version, spec=compact_json(spec), auth=auth),
        )
        paused = old.update is not None and old.update.state in update.PAUSED_STATES
        failed_job = not mode_of(old).rolling and old.runs is None and has_exhausted_restarts(before, old)
        if not (self.steps[-1].differences or paused or failed_job or auth not in ("", old.auth)):
            self.state, self.steps[-1] = before, Step("service", name, "keep", old.id)

    def _require_pushed_image(self, service: str, spec: dict[str, Any]) -> None:
        """Reject a pushed image that is gone. An update would take its ID for a registry's digest."""
        container = service_view(compact_json(spec)).task_template.container
        if (image_id := pushed_id(container)) and image_id not in self.state.images:
            message = (
                f"image {container.image} was pruned or pushed to another cluster: deploy with --build, or "
                "push that image with 'swarmpy image push' (the report.txt of an import has the commands), "
                f"or remove the label {IMAGE_LABEL} if it is in a registry"
            )
            raise StackError("service", service, NotFound(message))

    def _resolve_files(self, service: str, spec: dict[str, Any]) -> None:
        container = spec.get("TaskTemplate", {}).get("ContainerSpec", {})
        for prefix in ("Secret", "Config"):
            for reference in container.get(f"{prefix}s", ()):
                kind, name = prefix.lower(), reference.get(f"{prefix}Name", "")
                if (found := self.state.named(REGISTRY[kind], name)) is None:
                    message = f"{kind} not found: {name}; create it with 'swarmpy {kind} create {name} FILE'"
                    raise StackError("service", service, NotFound(message))
                reference[f"{prefix}ID"] = found.id

    def _find_owned(self, kind: Kind[Any], name: str) -> Any:
        """Return the stack's object with that name, if any. Raises StackError if the stack does not own
        it.
        """
        found = self.state.named(kind, name)
        if found is not None and found.view.labels.get(NAMESPACE_LABEL) != self.stack.name:
            message = "it exists but is not part of this stack: remove it, or use another name"
            message += "" if kind is SERVICE else ", or declare it as external"
            raise StackError(kind.name, name, AlreadyExists(message))
        return found

    def _count_restarts(self, service: Service) -> int:
        if not (mode := mode_of(service)).rolling:
            return mode.target_slots(self.state, service) if service.runs is None else 0
        tasks = (task for task in self.state.tasks_of(service.id) if task.desired <= TaskState.RUNNING)
        return sum(is_dirty(service, task, self.state.nodes.get(task.node_id)) for task in tasks)

    def _derive_id(self, kind: str, name: str) -> str:
        return ids.derive_id(self.seed, kind, name)


def _unchanged_network_warnings(network: Network, desired: NetworkSpec) -> tuple[str, ...]:
    fields = ("driver", "internal", "attachable", "enable_ipv6", "options", "labels")
    changed = [name for name in fields if getattr(network.view, name) != getattr(desired, name)]
    old, new = ({item.subnet for item in spec.ipam.config if item.subnet} for spec in (network.view, desired))
    if not old <= new <= old | {item.subnet for item in network.subnets}:  # it may name an allocated subnet
        changed.append("subnets")
    message = (
        f"an existing network is not changed ({', '.join(changed)}): remove the stack and deploy it again"
    )
    return (message,) if changed else ()
