"""Admission of service commands.

Checks the rules that depend on the cluster state: name conflicts, versions and previous specs. A spec is
stored as the JSON that was sent, including unknown fields, plus the few fields that Docker adds.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from swarmpy.model.commands import CreateService, RemoveService, Result, UpdateService
from swarmpy.model.errors import (
    AlreadyExists,
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    Unimplemented,
)
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.limits import MAX_SPEC_BYTES
from swarmpy.model.objects import Network, Service, UpdateStatus
from swarmpy.model.specs import Port, ServiceSpec, compact_json, convert_spec, parse_spec, service_view
from swarmpy.plan.admission import (
    api_socket,
    autoscale,
    choices,
    cron,
    default_labels,
    dependencies,
    fixed_addresses,
    image_references,
    limits,
    namespaces,
    placement,
    validate,
)
from swarmpy.plan.admission.volume import definitions, departures, replicated, shared, single_writer
from swarmpy.plan.admission.warnings import service_warnings
from swarmpy.plan.allocator import attachments, ports
from swarmpy.plan.canary import obstacles, staging
from swarmpy.plan.canary.status import ROLLED_BACK
from swarmpy.plan.declaration import Admitted, Declaration, Permission
from swarmpy.plan.dependencies import holds
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup import references
from swarmpy.plan.lookup.autoscale_policy import adopt_spec
from swarmpy.plan.lookup.needs import affects_routes
from swarmpy.plan.orchestrator.modes.registry import MODES, mode_of
from swarmpy.plan.orchestrator.probe_history import has_regressed
from swarmpy.plan.orchestrator.slots import changes_endpoint, is_template_dirty, spec_parts
from swarmpy.plan.orchestrator.update_failures import PAUSED, downgrade_note, is_updating, note_rollback
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import affinity, foreign, last_images
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.admission.http_routes import check_service
lazy from swarmpy.plan.releases import specs as release_specs
lazy from swarmpy.plan.releases.route_protection import without_bypasses
lazy from swarmpy.plan.settings import specs as settings

UNFINISHED_UPDATE_STATES = frozenset({"updating", "paused"})
_MODES = {"Replicated", "Global", "ReplicatedJob", "GlobalJob"}


def create(now: int, state: ClusterState, command: CreateService) -> Admitted:
    """Admit POST /services/create at cluster time `now` (ns). Raises ClusterError."""
    raw = normalise(parse_spec(command.spec), command.fallback_name)
    default_labels.set_labels(raw, None)
    api_socket.set_label(raw, None)
    image_references.pin(state, raw)
    text, spec = _validate(state, raw)
    limits.check(state, None, spec)
    placement.check_satisfiable(None, spec)
    placement.check_engines(state, None, spec)
    dependencies.check(state, None, spec)
    existing = state.service_named(spec.name)
    if existing is not None or command.id in state.services:
        raise AlreadyExists(f"name conflicts with an existing object: service {spec.name} already exists")
    fixed_addresses.check(state, None, spec)
    service = Service(
        id=command.id,
        name=spec.name,
        spec=text,
        spec_version=state.version + 1,
        auth=command.auth,
        created_at=now,
        last_execution=0 if MODES[spec.mode.api_name].rolling else now,
        ports=ports.resolve(state, command.id, spec.ports, ()),
        hides_dotfiles=not gate_is_open(state),
    )
    if cron.is_scheduled(None, service):
        service = cron.apply_spec(now, state, None, service)
    service, warnings = autoscale.settle_count(None, service, service_view(command.spec))
    service = shared.infer(state, service)
    shared.check_database(state, None, service)
    obstacles.check(state, None, service)
    replicated.check(state, None, service)
    definitions.check(state, None, service)
    foreign.check(state, service)
    created = Put(holds.hold_start(now, service), "service create")
    warnings += api_socket.warnings(None, service, command.spec)
    warnings += tuple(choices.notes(now, state, service))
    return [created], Result(id=service.id, warnings=warnings + service_warnings(state, None, service))


def update(now: int, state: ClusterState, command: UpdateService) -> Admitted:
    """Admit POST /services/{id}/update at cluster time `now` (ns). Raises ClusterError.

    The spec version changes only with the task template or the endpoint, so scaling, labels and update
    settings restart nothing. A manual rollback swaps the current and previous specs.
    """
    service = _require_service(state, command.service)
    if command.rollback == "previous":
        *_, sent = _read_update(state, service, command)
        rolled_back = note_rollback(now, state, _apply_rollback(now, state, service))
        rolled_back = shared.infer(state, rolled_back)
        departures.check(state, service, rolled_back, sent.labels)
        definitions.check(state, service, rolled_back)
        foreign.check(state, rolled_back)
        ended, outcome = choices.after_update(state, rolled_back)
        return [Put(rolled_back, "service rollback"), *ended], Result(
            id=service.id, warnings=outcome.warnings + service_warnings(state, service, rolled_back)
        )
    updated, warnings = apply_update(now, state, service, command)
    warnings += api_socket.warnings(service, updated, command.spec)
    warnings += tuple(default_labels.warnings(updated, command.spec))
    updated = shared.infer(state, updated)
    autoscale.check_not_scaling(service, updated, command)
    obstacles.check(state, service.requested, updated)
    replicated.check(state, service.requested, updated)
    departures.check(state, service, updated)
    definitions.check(state, service, updated)
    foreign.check(state, updated)
    if not command.skip_canary:  # a stack's rollback returns to a count that was admitted before
        shared.check_database(state, service, updated)
        # An edit of a stored spec has a runtime, and a spec from a file has none.
        is_from_file = not service_view(command.spec).task_template.runtime
        single_writer.check(state, service, updated, is_from_file=is_from_file)
        namespaces.check_departure(service, updated.view)
    stored = _store_update(now, state, service, updated, skip_canary=command.skip_canary)
    stored = replace(stored, shared_volumes=updated.shared_volumes, hides_dotfiles=not gate_is_open(state))
    if service.active_canary and stored.canary and stored.canary.state == "promoted":
        warnings += (f"the canary of service {service.name} is promoted, because its label was removed",)
    ended, outcome = choices.after_update(state, updated)
    return [Put(stored, "service update"), *ended], Result(
        id=service.id, warnings=warnings + outcome.warnings + service_warnings(state, service, updated)
    )


def _store_update(now: int, state: ClusterState, old: Service, new: Service, *, skip_canary: bool) -> Service:
    """Return `new`, or `old` with `new` as a held update or as a canary."""
    if (canary := old.active_canary) is not None and staging.keeps_candidate(old, new):
        return staging.carry_on(now, _relabel_released(now, state, old, new), canary, new)
    record = staging.superseded(now, old)
    old = replace(old, canary=record)
    new = replace(new, canary=record)
    stored = holds.hold_update(now, state, _relabel_released(now, state, old, new), new)
    if stored.held is not None:
        return replace(stored, held=replace(stored.held, skip_canary=skip_canary))
    return stored if skip_canary else staging.stage(now, state, old, stored)


def update_both_versions(
    now: int, state: ClusterState, service: Service, edit: Callable[[str], str], reason: str
) -> tuple[Service, tuple[str, ...]]:
    """Apply `edit` to the released spec at once, and to a canary's candidate, whose steps then start over.
    Raises ClusterError.
    """
    updated = service
    warnings = tuple[str, ...]()
    canary = service.active_canary
    if (spec := edit(service.spec)) != service.spec:
        command = UpdateService(service=service.id, version=service.version, spec=spec)
        updated, warnings = apply_update(now, state, replace(service, held=None, canary=None), command)
    if canary is None:
        return replace(updated, canary=staging.superseded(now, service)), warnings
    if (spec := edit(canary.spec)) != canary.spec:
        canary = staging.start_over(now, replace(canary, spec=spec), reason)
    return replace(updated, canary=canary), warnings


def _relabel_released(now: int, state: ClusterState, service: Service, updated: Service) -> Service:
    """Apply label changes made during a hold or a canary to the released spec too, so that a schedule can be
    suspended or a route changed. Labels that the released spec cannot have wait for the release.
    """
    if not (spec := holds.relabelled_spec(service, updated)):
        return service
    command = UpdateService(service=service.id, version=service.version, spec=spec)
    try:
        applied, _ = apply_update(now, state, replace(service, held=None, canary=None), command)
    except ClusterError:
        return service
    return replace(service, spec=applied.spec, autoscale=applied.autoscale, runs=applied.runs)


def _read_update(
    state: ClusterState, service: Service, command: UpdateService
) -> tuple[dict[str, Any], str, ServiceSpec]:
    """Validate an update's spec, and return it parsed, as stored and as a view. Raises ClusterError."""
    raw = normalise(parse_spec(command.spec))
    latest = service.requested
    preserve_port_extensions(raw, latest)
    drop_stale_platforms(raw, latest)
    default_labels.set_labels(raw, service)
    api_socket.set_label(raw, service)
    image_references.pin(state, raw, latest.view.task_template.container.image)
    text, spec = _validate(state, raw)
    if spec.mode.api_name != service.view.mode.api_name:
        raise Unimplemented("service mode change is not allowed")
    if spec.name != service.name:
        raise Unimplemented("renaming services is not supported")
    if not autoscale.is_in_sequence(service, command.version, spec):
        raise OutOfSequence
    return raw, text, spec


def _apply_rollback(now: int, state: ClusterState, service: Service) -> Service:
    """Return the service after a manual rollback, which only discards a held update or a canary if there is
    one.
    """
    if (canary := service.active_canary) is not None:
        return staging.aborted(now, state, service, canary, ROLLED_BACK)
    if service.held is not None and service.held.spec:
        return adopt_spec(replace(service, held=None), service.view.replicas)
    if note := downgrade_note(state, service, service.previous_spec):
        restore = f"run 'swarmpy service restore {service.name}' to return with the data"
        raise FailedPrecondition(f"service {service.name}: {note}; otherwise {restore}")
    rolled_back = _roll_back(now, _with_stack_settings(state, replace(service, canary=None)))
    rolled_back = adopt_spec(rolled_back, service.view.replicas)
    resolve_networks(state, parse_spec(rolled_back.spec))  # its networks may have been removed
    _check_files(
        state, rolled_back.view, "; it was removed, so update the service instead of rolling it back"
    )
    _check_mesh(state, rolled_back.view)
    fixed_addresses.check(state, service, rolled_back.view)
    placement.check_satisfiable(service, rolled_back.view)
    rolled_back = replace(
        rolled_back, ports=ports.resolve(state, service.id, rolled_back.view.ports, service.ports)
    )
    return _start_job_iteration(now, state, service, rolled_back)


def _with_stack_settings(state: ClusterState, service: Service) -> Service:
    """Give the service's previous spec the stack's current settings, in place of those that it had then.

    If the spec thereby gets its first route or loses its last, no task runs that version, so it gets a new
    spec version.
    """
    stack = history.stack_of(service)
    if not stack or not service.previous_spec:
        return service
    key = release_specs.of_service(state, replace(service, spec=service.previous_spec, held=None)).id
    releases = reversed(history.releases_of(state, stack))
    earlier = next((one.settings for one in releases if key in one.specs), None)
    text = settings.restored(state, service, service.previous_spec, earlier)
    text = without_bypasses(state, service, text)
    if text != service.previous_spec and changes_endpoint(service.previous_spec, text):
        service = replace(service, previous_spec_version=_next_spec_version(state, service))
    return replace(service, previous_spec=text)


def apply_update(
    now: int, state: ClusterState, service: Service, command: UpdateService
) -> tuple[Service, tuple[str, ...]]:
    """Return the service with the update in effect, whatever its dependencies do, and warnings about its
    replica count. Raises ClusterError.
    """
    raw, text, spec = _read_update(state, service, command)
    if command.rollback not in {"", "none"}:
        raise InvalidArgument(f"unrecognized rollback option {command.rollback}")
    limits.check(state, service, spec)
    placement.check_satisfiable(service, spec)
    placement.check_engines(state, service, spec)
    dependencies.check(state, service, spec)
    fixed_addresses.check(state, service, spec)
    changed = _task_spec_parts(raw) != _task_spec_parts(parse_spec(service.spec))
    changed |= changes_endpoint(service.spec, text)
    if _keeps_rollback_target(state, service, text, changed=changed):
        previous = (service.previous_spec, service.previous_spec_version, service.previous_auth)
    else:
        previous = (service.spec, service.spec_version, service.auth)
    keeps_status = _continues_update(state, service, changed=changed)
    keeps_status |= _stays_failed(state, service, spec, changed=changed)
    updated = replace(
        service,
        spec=text,
        spec_version=_next_spec_version(state, service) if changed else service.spec_version,
        auth=command.auth or _existing_auth(service.requested, command.auth_from),
        previous_spec=previous[0],
        previous_spec_version=previous[1],
        previous_auth=previous[2],
        update=service.update if keeps_status else _kept_pause(service, text),
        ports=ports.resolve(state, service.id, spec.ports, service.ports),
    )
    stale = command.version != service.version
    updated, warnings = autoscale.settle_count(service, updated, service_view(command.spec), stale=stale)
    if command.keeps_run and not (changed or service.held or cron.is_scheduled(service, updated)):
        return updated, warnings
    return _start_job_iteration(now, state, service, updated), warnings


def _keeps_rollback_target(state: ClusterState, service: Service, spec: str, *, changed: bool) -> bool:
    """Return whether a change during an unfinished update keeps the previous spec as the rollback target.

    Scaling keeps it. So does a new version of a service that routes depend on, because the unfinished version
    is not known to work. The exception is a return to the previous spec after its tasks have stopped.
    """
    if service.update is None or service.update.state not in UNFINISHED_UPDATE_STATES:
        return False
    if not changed:
        return True
    if not (affects_routes(state, service) and service.previous_spec):
        return False
    return spec != service.previous_spec or _runs_older_version(state, service)


def _runs_older_version(state: ClusterState, service: Service) -> bool:
    return any(
        task.desired is task.status.state is TaskState.RUNNING
        and task.spec_version <= service.previous_spec_version
        for task in state.tasks_of(service.id)
    )


def _stays_failed(state: ClusterState, service: Service, spec: ServiceSpec, *, changed: bool) -> bool:
    """Return whether a change leaves a failed update paused. With no task left to replace, resuming it would
    only declare a version good that still answers with errors.
    """
    if changed or service.update is None or service.update.state != PAUSED:
        return False
    if spec.routes != service.view.routes or not (spec.is_global or spec.replicas):
        return False
    return not _runs_older_version(state, service) and has_regressed(service, [*state.tasks_of(service.id)])


def _continues_update(state: ClusterState, service: Service, *, changed: bool) -> bool:
    """Return whether an update that routes depend on keeps its status, as when the service is scaled.

    Swarm clears the status, and then takes no failure action for the slots that are already in flight.
    """
    return not changed and is_updating(service) and affects_routes(state, service)


def _kept_pause(service: Service, spec: str) -> UpdateStatus | None:
    """Return the status of an update that a user paused, unless `spec` is a new version."""
    is_paused = service.update is not None and service.update.by_user
    return service.update if is_paused and is_template_dirty(service, *spec_parts(spec)) is False else None


def remove(now: int, state: ClusterState, command: RemoveService) -> Admitted:
    """Admit DELETE /services/{id}. The planners remove the tasks. Raises NotFound."""
    service = _require_service(state, command.service)
    removal = Delete("service", service.id, "service remove")
    ended = choices.after_service_removal(state, service)
    return [removal, *last_images.remember(state, service), *ended], Result(id=service.id)


def normalise(raw: dict[str, Any], fallback_name: str = "") -> dict[str, Any]:
    """Convert a submitted spec to its stored form. Raises InvalidArgument if it is malformed.

    Like Docker, add the fields that clients expect to read back: labels, mode, runtime, force-update counter,
    isolation, DNS and resources. All other defaults are applied at the point of use.
    """
    convert_spec(ServiceSpec, raw)
    header = {"Name": raw.get("Name") or fallback_name, "Labels": raw.get("Labels", {})}
    spec = {**header, **{key: value for key, value in raw.items() if key not in header}}
    task = spec.setdefault("TaskTemplate", {})
    container = task.get("ContainerSpec")
    if container is not None:
        container.setdefault("DNSConfig", {})
        container["Isolation"] = container.get("Isolation") or "default"
    task.setdefault("Resources", {"Limits": {}, "Reservations": {}})
    task.setdefault("ForceUpdate", 0)
    task["Runtime"] = task.get("Runtime") or "container"
    for config in (spec.get("UpdateConfig"), spec.get("RollbackConfig")):
        if config and config.get("Monitor") == 0:
            del config["Monitor"]  # as in Docker, 0 selects the default
    for port in (spec.get("EndpointSpec") or {}).get("Ports") or ():
        port.update({key: port[key].lower() for key in ("Protocol", "PublishMode") if key in port})
    mode = spec.setdefault("Mode", {})
    if not mode.keys() & _MODES:
        mode["Replicated"] = {}
    if "Replicated" in mode:
        mode["Replicated"].setdefault("Replicas", 1)
    if (job := mode.get("ReplicatedJob")) is not None:
        job.setdefault("TotalCompletions", job.setdefault("MaxConcurrent", 1))
    return spec


def _validate(state: ClusterState, raw: dict[str, Any]) -> tuple[str, ServiceSpec]:
    """Validate a normalised spec and return its stored JSON and typed view. Raises ClusterError."""
    resolve_networks(state, raw)
    text = compact_json(raw)
    size = len(text.encode())
    if size > MAX_SPEC_BYTES:
        raise InvalidArgument(
            f"the service spec is {size} bytes, but the limit is {MAX_SPEC_BYTES} because every task "
            "stores a copy: move large data into the image or a volume"
        )
    spec = service_view(text)
    validate.check(spec)
    autoscale.check_targets(spec)
    affinity.check_label(spec.labels)
    namespaces.check(state, spec)
    _check_files(state, spec)
    _check_mesh(state, spec)
    return text, spec


def _check_files(state: ClusterState, spec: ServiceSpec, hint: str = "") -> None:
    for reference in spec.task_template.container.files:
        item = state.table(REGISTRY[reference.kind]).get(reference.id)
        if item is None or item.name != reference.name:
            raise InvalidArgument(f"{reference.kind} not found: {reference.name}{hint}")


def _start_job_iteration(now: int, state: ClusterState, old: Service, service: Service) -> Service:
    """Start a new iteration if the service is a job without a schedule, as Swarm does on every update."""
    if mode_of(service).rolling:
        return service
    if cron.is_scheduled(old, service):
        return cron.apply_spec(now, state, old, service)
    iteration = _next_spec_version(state, service)
    return replace(service, spec_version=iteration, last_execution=now, update=None, runs=None)


def preserve_port_extensions(raw: dict[str, Any], service: Service) -> None:
    """Copy HostIP and Source from the existing ports. Docker clients drop these fields when they send a spec
    back, so scaling would otherwise expose a port bound to one address on all addresses.
    """
    existing = {_port_key(port): port for port in service.view.ports if port.host_ip or port.source}
    for port in (raw.get("EndpointSpec") or {}).get("Ports") or ():
        previous = existing.get(_port_key(convert_spec(Port, port)), Port())
        for name, value in (("HostIP", previous.host_ip), ("Source", previous.source)):
            if value:
                port.setdefault(name, value)


def drop_stale_platforms(raw: dict[str, Any], service: Service) -> None:
    """Remove platforms that were resolved for the previous image.

    Docker's clients send them back with a new image that they did not resolve. Resolving also pins the
    digest, so the platforms of a service whose image has none were set by hand and are kept.
    """
    old = service.view.task_template
    new = convert_spec(ServiceSpec, raw).task_template
    unpinned = "@" in old.container.image and "@" not in new.container.image
    if unpinned and new.placement.platforms and new.placement.platforms == old.placement.platforms:
        del raw["TaskTemplate"]["Placement"]["Platforms"]


def _port_key(port: Port) -> tuple[object, ...]:
    return port.protocol or "tcp", port.target_port, port.published_port, port.publish_mode


def resolve_networks(state: ClusterState, raw: dict[str, Any]) -> None:
    """Resolve the spec's networks to IDs and move them into the task template. Raises NotFound or
    InvalidArgument for a network that a service cannot be attached to.
    """
    task = raw["TaskTemplate"]
    legacy = raw.pop("Networks", None)  # their location before API 1.44
    requested = task.pop("Networks", None) or legacy
    if not requested:
        return
    resolved: list[dict[str, Any]] = []
    for item in requested:
        reference = str(item.get("Target", ""))
        target = reference if reference in attachments.PREDEFINED else _resolve_network(state, reference).id
        if any(target == other["Target"] for other in resolved):
            network = state.networks.get(target)
            name = network.name if network is not None else target
            raise InvalidArgument(f"service cannot be attached to network {name} more than once")
        resolved.append({**item, "Target": target})
    predefined = [entry["Target"] for entry in resolved if entry["Target"] in attachments.PREDEFINED]
    if predefined and len(resolved) > 1:
        raise InvalidArgument(
            f"the {predefined[0]} network cannot be combined with other networks: remove the other "
            "networks from the service"
        )
    task["Networks"] = resolved


def _resolve_network(state: ClusterState, reference: str) -> Network:
    network = references.network(state, reference)
    if network.view.ingress:
        raise InvalidArgument(
            f'Service cannot be explicitly attached to the ingress network "{network.name}"'
        )
    return network


def _check_mesh(state: ClusterState, spec: ServiceSpec) -> None:
    if spec.ports and any(network.target == "none" for network in spec.task_template.networks):
        raise InvalidArgument("a service on the network none cannot publish ports: remove them")
    if spec.is_proxied or (spec.ports and ports.has_routes(state)):
        check_service(state, spec)
    uses_ingress = spec.endpoint_spec is not None and attachments.uses_ingress(spec.endpoint_spec)
    if uses_ingress and any(network.target == "host" for network in spec.task_template.networks):
        raise InvalidArgument(
            "a service on the host network uses the node's ports directly: omit --publish, or use "
            "another network"
        )
    if spec.endpoint_spec is None or not uses_ingress:
        return
    ingress = state.ingress_network()
    if ingress is None:
        raise FailedPrecondition(
            "service needs ingress network, but no ingress network is present: create one with "
            "'docker network create -d overlay --ingress NAME', or publish with mode=host"
        )
    if any(":" in subnet.subnet for subnet in ingress.subnets):
        return
    for port in spec.endpoint_spec.ports:
        if ":" in port.host_ip and port.publish_mode != "host":
            raise FailedPrecondition(
                f"host_ip {port.host_ip}: the ingress network has no IPv6; once no service uses it, "
                "recreate it with 'swarmpy network create --ingress --ipv6', or publish with mode=host"
            )


def _require_service(state: ClusterState, key: str) -> Service:
    service = state.services.get(key)
    if service is None:
        raise NotFound(f"service {key} not found")
    return service


def _task_spec_parts(raw: dict[str, Any]) -> tuple[Any, Any]:
    """Return the parts of a stored spec that tasks are created from."""
    return raw.get("TaskTemplate"), raw.get("EndpointSpec") or {}


def _next_spec_version(state: ClusterState, service: Service) -> int:
    """Return an unused spec version: the next cluster state version, or a higher one if several commands in
    one batch update the same service.
    """
    canary = service.canary.spec_version if service.canary else 0
    return max(state.version, service.spec_version, service.previous_spec_version, canary) + 1


def _existing_auth(service: Service, source: str) -> str:
    if source == "spec":
        return service.auth
    if source != "previous-spec":
        raise InvalidArgument(f"invalid registryAuthFrom '{source}'")
    if not service.previous_spec:
        raise FailedPrecondition("service does not have a previous spec")
    return service.previous_auth


def _roll_back(now: int, service: Service) -> Service:
    if not service.previous_spec:
        raise FailedPrecondition(f"service {service.id} does not have a previous spec")
    return replace(
        service,
        spec=service.previous_spec,
        spec_version=service.previous_spec_version,
        auth=service.previous_auth,
        previous_spec=service.spec,
        previous_spec_version=service.spec_version,
        previous_auth=service.auth,
        update=UpdateStatus(state="rollback_started", started_at=now, message="manually requested rollback"),
    )


COMMANDS = (
    Declaration(CreateService, create, Permission.NEW_SERVICE),
    Declaration(UpdateService, update, Permission.OWN_SERVICE),
    Declaration(RemoveService, remove, Permission.OWN_SERVICE),
)
