"""The limits of a clone. Admission applies `enforce` to every command, whichever client or release sent it.

A deployment first adapts its files to these limits (adapt.py), so mostly manual changes are refused here.
"""

import posixpath
from collections.abc import Collection, Iterable, Iterator

from swarmpy.features.stacks.plan.copies import references
from swarmpy.model import storage
from swarmpy.model.commands import AnyCommand
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import ISOLATED_LABEL, NAMESPACE_LABEL, autoscale, canary, replication
from swarmpy.model.labels.volumes import parse_lenders
from swarmpy.model.objects import Clone, Cluster, Service, StoredFile
from swarmpy.model.project_mounts import below
from swarmpy.model.specs import ContainerSpec, Mount, ServiceSpec
from swarmpy.model.specs.container import SYSTEM_FILES
from swarmpy.plan.access import fields
from swarmpy.plan.access.ownership import Owner, specs_of, stack_of
from swarmpy.plan.api_socket import is_docker_socket
from swarmpy.plan.declaration import Admitted
from swarmpy.plan.network.isolation import is_ingress_isolated
from swarmpy.plan.settings.specs import declared_by
from swarmpy.plan.volumes.mounts import is_plain, requested_volume
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

SCALING_LABELS = (autoscale.LABEL, canary.LABEL, replication.LABEL)
"""The labels that ask for more tasks, or for more copies of a volume."""
_ESCAPING_CAPABILITIES = frozenset(
    {"ALL", "BPF", "DAC_READ_SEARCH", "NET_ADMIN", "SYS_ADMIN", "SYS_BOOT", "SYS_MODULE", "SYS_RAWIO"}
)
_PRIORITIES = ("OomScoreAdj", "[io.swarmpy.cpu-shares]")
"""The fields that need the grant `privileged` only because they give a task priority over other tasks."""
_HARMLESS_TREES = ("/etc/ssl", "/usr/share")
"""The parts of a node's system that have neither a socket nor any stack's data."""


def enforce(now: int, state: ClusterState, _command: AnyCommand, admitted: Admitted) -> Admitted:
    """Raise FailedPrecondition if the changes would let a clone do harm."""
    if not state.clones.rows:
        return admitted
    for item in (change.item for change in admitted[0] if isinstance(change, Put)):
        if isinstance(item, Service):
            _check_service(state, item)
        elif isinstance(item, StoredFile):
            _check_file(state, item)
        elif isinstance(item, Cluster):
            _check_ingress(state, state.with_changes(admitted[0], at=now))
    return admitted


def _check_service(state: ClusterState, service: Service) -> None:
    old = state.services.get(service.id)
    known = specs_of(old) if old else []
    for spec in (one for one in specs_of(service) if one not in known):
        stacks = (stack_of(old) if old else "", spec.labels.get(NAMESPACE_LABEL, ""))
        for clone in filter(None, map(state.clones.get, stacks)):
            if problem := next(violations(state, clone, spec), ""):
                raise FailedPrecondition(f"stack {clone.id} is a clone of {clone.source}, so {problem}")


def _check_file(state: ClusterState, file: StoredFile) -> None:
    """Refuse to move an existing secret or config into a clone's stack.

    Docker's CLI does that when it relabels a secret or config that has the same `name` in two stacks.
    """
    old = state.secrets.get(file.id) or state.configs.get(file.id)
    if old is not None and stack_of(old) != stack_of(file) and stack_of(file) in state.clones:
        raise FailedPrecondition(
            f"stack {stack_of(file)} is a clone, so it cannot take over {file.name}: deploy it with "
            "'swarmpy stack deploy', which gives it a copy"
        )


def _check_ingress(before: ClusterState, after: ClusterState) -> None:
    if is_ingress_isolated(after) or not is_ingress_isolated(before):
        return
    for service in after.services:
        clone = after.clones.get(stack_of(service))
        if clone is not None and clone.is_isolated and service.view.is_proxied:
            raise FailedPrecondition(
                f"the clone {clone.id} would reach other stacks over the ingress network: remove it, or run "
                f"'swarmpy stack clone --no-isolation {clone.source} {clone.id}' first"
            )


def violations(state: ClusterState, clone: Clone, spec: ServiceSpec) -> Iterator[str]:
    """Yield each limit that a spec breaks, as the end of a sentence with what to do."""
    if spec.labels.get(NAMESPACE_LABEL) != clone.id:
        yield "its services cannot move to another stack"
    yield from _powers(spec)
    yield from _mounts(state, clone, spec)
    yield from _networks(state, clone, spec)
    yield from _entrances(state, clone, spec)
    if spec.mode.api_name.startswith("global") or max(spec.replicas, spec.mode.job_counts[0]) > 1:
        yield "a service has at most one replica"
    for label in spec.labels.keys() & set(SCALING_LABELS):
        yield f"a service has at most one replica, with plain volumes: leave out the label {label}"
    if declared_by(spec).suspended is False:
        yield f"its schedules stay suspended: start one run with 'swarmpy service run {spec.name}'"


def _powers(spec: ServiceSpec) -> Iterator[str]:
    """Yield the settings that could give a service control of its node.

    These are the settings that would make a deployer root on the nodes, and any field that has no access
    rule.
    """
    container = spec.task_template.container
    advice = "leave the service out with `profiles`, or remove that setting"
    if any(map(is_docker_socket, container.mounts)):
        yield f"a service cannot have the Docker socket: {advice}"
    for need in fields.needs(Owner(ClusterState(), ""), spec):
        kind, value = need.grant.kind, need.grant.value
        if kind == "capability" and value in _ESCAPING_CAPABILITIES:
            yield f"a service cannot have the capability {value}, which could reach its node: {advice}"
        elif kind in ("privileged", "device") and not need.field.endswith(_PRIORITIES):
            yield f"a service cannot have {need.field}, which could reach its node: {advice}"


def written_paths(specs: Iterable[ServiceSpec]) -> set[str]:
    """Return the folders of nodes in which the specs keep data."""
    paths = set()
    for mount in (one for spec in specs for one in spec.task_template.container.mounts):
        if mount.type == "bind" and mount.may_be_data:
            paths.add(posixpath.normpath(mount.source))
        elif not mount.read_only and (path := storage.bound_path(requested_volume(mount).options)):
            paths.add(path)
    return paths


def source_specs(state: ClusterState, clone: Clone) -> list[ServiceSpec]:
    """Return the specs that the clone's source stack runs, or is about to run."""
    return [spec for service in Owner(state, clone.source).own_services for spec in specs_of(service)]


def _mounts(state: ClusterState, clone: Clone, spec: ServiceSpec) -> Iterator[str]:
    container = spec.task_template.container
    own = f"mount a volume named {clone.id}_NAME"
    written = written_paths(source_specs(state, clone))
    for mount in container.mounts:
        if mount.type == "bind":
            if not mount.read_only:
                yield f"it cannot write to the node's {mount.source}: {own}"
            elif _is_of_node(mount):
                yield f"it cannot mount {mount.source}, which leads to the node's sockets or data: {own}"
            elif path := _exposed_path(container, mount, written):
                yield f"it cannot mount {mount.source}, because {clone.source} keeps data in {path}: {own}"
        elif mount.type != "tmpfs":
            is_own = not mount.source or mount.source.startswith(f"{clone.id}_")
            definitions = Owner(state, clone.id).definitions(mount.source) if mount.source else []
            if not is_own or definitions or not is_plain(requested_volume(mount)):
                yield f"it cannot use the volume at {mount.target}: {own}, without a driver or options"
    for lender in parse_lenders(container.labels):
        if not lender.startswith(f"{clone.id}_"):
            yield f"it cannot share the volumes of service {lender}: {own}"


def _is_of_node(mount: Mount) -> bool:
    """Return whether a bind mount could expose the node's sockets or system data.

    Even a read-only mount does, because a socket accepts connections through it.
    """
    path = posixpath.normpath("/" + mount.source.lstrip("/"))
    if path in SYSTEM_FILES or any(path == tree or below(path, tree) for tree in _HARMLESS_TREES):
        return False
    is_runtime = storage.overlaps(path, ("/run", "/var/run")) or path.endswith((".sock", ".socket"))
    return is_runtime or storage.is_system_path(path) or "{{" in path


def _exposed_path(container: ContainerSpec, mount: Mount, written: Collection[str]) -> str:
    """Return one of the `written` folders that a bind mount shows, and that no other mount covers."""
    source = posixpath.normpath(mount.source)
    covered = {posixpath.normpath(one.target) for one in container.mounts if one.type != "bind"}
    for path in sorted(written):
        relative = below(path, source)
        if path == source or below(source, path):
            return path
        if relative and posixpath.normpath(f"{mount.target}/{relative}") not in covered:
            return path
    return ""


def _networks(state: ClusterState, clone: Clone, spec: ServiceSpec) -> Iterator[str]:
    template = spec.task_template
    own = f"attach it to an overlay network of stack {clone.id}"
    if not template.networks:
        yield f"a service cannot use the node's default network: {own}"
    for target in (one.target for one in template.networks if one.target != "none"):
        network = state.networks.get(target)
        if network is None or stack_of(network) != clone.id or network.view.node_local:
            yield f"a service cannot use the network {network.name if network else target}: {own}"
    if not clone.is_isolated:
        return
    lift = f"'swarmpy stack clone --no-isolation {clone.source} {clone.id}' lifts that"
    if ISOLATED_LABEL not in template.container.labels:
        yield f"its tasks reach only each other, by the container label {ISOLATED_LABEL}: {lift}"
    if template.log_driver and template.log_driver.name not in (*fields.FILE_LOG_DRIVERS, ""):
        yield f"its logs stay on the nodes, without the log driver {template.log_driver.name}: {lift}"
    if spec.is_proxied and not is_ingress_isolated(state):
        yield (
            "its routes need an isolated ingress network, or it would reach other stacks there: run "
            "'swarmpy swarm update --ingress-isolation on', or leave out the route"
        )


def source_hosts(state: ClusterState, clone: Clone) -> set[str]:
    """Return the hosts that the source serves, or served when it was cloned."""
    present = {route.host for spec in source_specs(state, clone) for route in spec.routes}
    return present.union(*clone.hosts.values())


def _entrances(state: ClusterState, clone: Clone, spec: ServiceSpec) -> Iterator[str]:
    if spec.ports:
        yield "it publishes no ports: use a route, or 'swarmpy port-forward'"
    for label in filter(references.is_for_proxy, (*spec.labels, *spec.task_template.container.labels)):
        yield f"it has no labels for other proxies: leave out {label}"
    for route in spec.routes:
        if route.host in source_hosts(state, clone) or route.after:
            yield f"it cannot serve {route.host}, or take over a route: give it a host of its own"
        if clone.basic_auth not in route.basic_auth:
            yield f"route {route.address} keeps the clone's password: add further users with basic-auth"
