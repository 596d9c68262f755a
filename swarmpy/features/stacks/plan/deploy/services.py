"""The steps for a stack's services."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from msgspec import structs

from swarmpy.features.stacks.plan.deploy import databases, jobs, lifecycle, optional
from swarmpy.features.stacks.plan.deploy.bind_placement import Placement
from swarmpy.features.stacks.plan.deploy.diff import differences
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.model import Difference, StackError, Step
from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError, InvalidArgument, NotFound, Unimplemented
from swarmpy.model.images import LABEL as IMAGE_LABEL
from swarmpy.model.images import pushed_id, repository_of
from swarmpy.model.kinds import REGISTRY, SERVICE
from swarmpy.model.labels import dependencies
from swarmpy.model.objects import Service
from swarmpy.model.specs import Port, ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.access.roles import restricted
from swarmpy.plan.admission import default_labels
from swarmpy.plan.admission.volume import departures, single_writer
from swarmpy.plan.admission.volume.warnings import definition_conflicts
from swarmpy.plan.allocator.attachments import PREDEFINED
from swarmpy.plan.cron.notes import deployment_notes
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup.autoscale_policy import policy_of
from swarmpy.plan.lookup.namespaces import shared_in
from swarmpy.plan.orchestrator import update
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.releases.data import is_unscheduled_job
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.access.specs import NET_RAW, keeps_net_raw_dropped


def deploy(draft: Draft, placements: Mapping[str, Placement]) -> None:
    """Add the steps of the services, each in a later stage than its dependencies.

    Otherwise a job's earlier run could let an update start that is meant to wait for the job's next run.
    Raises StackError.
    """
    specs = {service_view(spec).name: (spec, auth) for spec, auth in draft.stack.services}
    views = {name: service_view(spec) for name, (spec, _) in specs.items()}
    names = {name.lower(): name for name in specs}
    graph = {
        name: [names[other] for other in dependencies.from_labels(view.labels) if other in names]
        for name, view in views.items()
    }
    if cycle := dependencies.find_cycle(graph):
        raise StackError("service", cycle[0], InvalidArgument(dependencies.cycle_message(cycle)))
    graph = _with_start_order(draft, graph)
    # If a namespace's owner and its sharer are both new, the sharer does not wait for the owner. The owner is
    # then placed with the stored sharer in mind.
    for name, view in views.items():
        owner = shared_in(view.task_template).owner
        if owner in graph[name] and not any(map(draft.state.service_named, (name, owner))):
            graph[name] = [other for other in graph[name] if other != owner]
    pending = set(specs)
    while pending:  # a rejected service is tried again: it may need a port that a later one releases
        ready = [name for name in specs if name in pending and pending.isdisjoint(graph[name])]
        ready.sort(key=lambda name: not _waits_to_start(draft, views[name]))
        errors: list[StackError] = []
        for name in ready:
            try:
                _deploy_service(draft, *specs[name], placements.get(name))
                pending.remove(name)
            except StackError as error:
                errors.append(error)
        if len(errors) == len(ready):
            waiting = [views[name] for name in ready]
            holder = next((name for name in specs if _release_ports(draft, views[name], waiting)), None)
            if holder is None:
                raise errors[0]
            # Deploy the holder again, in case its update was held and so had kept the ports.
            pending.add(holder)
        draft.stage += 1


def _waits_to_start(draft: Draft, spec: ServiceSpec) -> bool:
    """Return whether the service is new and must start after others.

    Such a service is stored first, so that its dependencies' tasks know that something waits for them.
    """
    keys = draft.stack.optional.get(spec.name)
    has_predecessor = (keys is not None and keys.start_after) or shared_in(spec.task_template).owner
    return bool(has_predecessor) and draft.state.service_named(spec.name) is None


def _with_start_order(draft: Draft, graph: dict[str, list[str]]) -> dict[str, list[str]]:
    """Return the graph with each existing service after the services in its start order.

    Its update can then see whether it has to wait for them. If that order has a cycle, the graph is
    unchanged.
    """
    names = {name.lower(): name for name in graph}
    ordered = dict(graph)
    for name, keys in draft.stack.optional.items():
        if name in graph and draft.state.service_named(name) is not None:
            ordered[name] = graph[name] + [names[other] for other in keys.start_after if other in names]
    return graph if dependencies.find_cycle(ordered) else ordered


def _published(port: Port) -> tuple[str, int]:
    return port.protocol.lower() or "tcp", port.published_port


def _release_ports(draft: Draft, desired: ServiceSpec, waiting: list[ServiceSpec]) -> bool:
    """Unpublish the ports that a service gives up and that the `waiting` services need.

    This breaks a cycle, as when two services swap ports. Return whether any port was freed.
    """
    if (service := draft.find_owned(SERVICE, desired.name)) is None:
        return False
    wanted = {_published(port) for view in waiting for port in view.ports if port.published_port}
    contested = (wanted - set(map(_published, desired.ports))) & set(map(_published, service.view.ports))
    if not contested:
        return False
    spec = parse_spec(service.spec)
    ports = zip(spec["EndpointSpec"]["Ports"], service.view.ports, strict=True)
    spec["EndpointSpec"]["Ports"] = [raw for raw, port in ports if _published(port) not in contested]
    spec["Labels"].pop(dependencies.LABEL, None)  # a held update would keep the ports
    command = c.UpdateService(service=service.id, version=service.version, spec=compact_json(spec))
    draft.admit("service", service.name, "update", command)
    listed = ", ".join(f"{number}/{protocol}" for protocol, number in sorted(contested))
    draft.amend(notes=(f"it first releases port {listed}, which another service takes over",))
    return True


def _deploy_service(draft: Draft, text: str, auth: str, placement: Placement | None) -> None:
    name = service_view(text).name
    if name in draft.stack.skipped_jobs:
        job = draft.state.service_named(name)
        reason = "the stack was rolled back"
        if job is None and (clone := draft.state.clones.get(draft.stack.name)):
            reason = f"this version has run on the data in {clone.source}"
        note = f"the job is left as it is, because {reason}"
        draft.add(Step("service", name, "keep", job.id if job else "", notes=(note,)))
        return
    spec = parse_spec(text)
    lifecycle.add_labels(draft, spec)
    if not draft.stack.exact_files:
        _resolve_files(draft, name, spec)
    _check_references(draft, service_view(compact_json(spec)))
    if (old := draft.find_owned(SERVICE, name)) is not None:
        submit = partial(_update, draft, old.requested, auth=auth, placement=placement)
    else:
        submit = partial(_create, draft, auth=auth, replaced=draft.replaced.get(name))
    optional.deploy(draft, spec, old and old.requested, submit)
    stored = draft.state.services[draft.steps[-1].id]
    draft.amend(remaining=tuple(_remaining(draft, stored, service_view(text))))
    view = stored.requested.view
    if policy_of(view) and view.replicas != service_view(text).replicas:
        draft.amend(notes=(f"the autoscaler sets its replica count, which is {view.replicas} now",))
    draft.amend(warnings=tuple(databases.warnings(old and old.requested.view, stored.requested.view)))
    draft.amend(notes=tuple(databases.restart_notes(view, draft.steps[-1])))
    draft.amend(notes=tuple(deployment_notes(stored)))
    if any(job.lower() in dependencies.from_labels(view.labels) for job in draft.stack.skipped_jobs):
        draft.steps[-1] = replace(draft.steps[-1], ignores_dependencies=True)
    if note := _canary_note(draft, old, stored):
        draft.amend(notes=(note,))
    if remarks := draft.stack.remarks.get(name):
        draft.amend(notes=remarks.notes, warnings=remarks.warnings)
    if placement is not None:
        draft.amend(notes=placement.notes, warnings=placement.warnings)


def _canary_note(draft: Draft, old: Service | None, new: Service) -> str:
    """Return what the deployment does about canaries, or "". A rollback's steps skip them."""
    before = old.active_canary if old else None
    after = new.active_canary
    if after is None or draft.stack.exact_files:
        return "its running canary ends" if before and draft.steps[-1].action != "keep" else ""
    if before is not None and before.spec_version == after.spec_version:
        return "its canary goes on"
    start = "replaces the running canary" if before else "starts as a canary"
    return f"the new version {start}, with the steps {after.steps}"


def _create(draft: Draft, spec: dict[str, Any], auth: str, replaced: Service | None) -> None:
    """Create the service.

    A recreated service keeps its registry credentials, and the labels that preserve earlier defaults.
    """
    name = spec["Name"]
    old = replaced.requested if replaced else None
    if old:
        spec["Labels"] = default_labels.labels_for(service_view(compact_json(spec)), old)
    # As in an update, a deployer keeps the credentials only if the image's repository is the same.
    if old and not auth:
        images = (view.task_template.container.image for view in (old.view, service_view(compact_json(spec))))
        auth = (
            old.auth
            if restricted(draft.stack.user) is None or len(set(map(repository_of, images))) == 1
            else ""
        )
    command = c.CreateService(id=draft.derive_id("service", name), spec=compact_json(spec), auth=auth)
    draft.admit("service", name, "create", command)
    if old is None or replaced is None:
        return
    new = draft.state.services[command.id]
    try:
        departures.check(draft.state, replaced, new)
        if not mode_of(new).per_node and not new.view.is_job:
            single_writer.check(draft.state, replaced, new, is_from_file=True)
    except ClusterError as error:
        raise StackError("service", name, error) from None
    draft.amend(differences=tuple(differences(old.view, new.view)))
    before, after = ([port.published_port for port in service.ports] for service in (old, new))
    if before != after and old.view.ports == new.view.ports:
        draft.amend(differences=(Difference("Endpoint.Ports", before, after),))
    if not mode_of(new).rolling and new.runs is None:
        draft.amend(notes=("the job runs again",))


def _update(draft: Draft, old: Service, spec: dict[str, Any], auth: str, placement: Placement | None) -> None:
    desired = service_view(compact_json(spec))
    before = draft.state
    if desired.mode.api_name != old.view.mode.api_name:
        message = (
            f"service mode change is not allowed ({old.view.mode.api_name} to {desired.mode.api_name}): "
            "deploy with --recreate, which stops the service and creates it again"
        )
        raise StackError("service", old.name, Unimplemented(message))
    spec.setdefault("TaskTemplate", {})["ForceUpdate"] = old.view.task_template.force_update
    restarted = lifecycle.follow_others(draft, old, spec)
    if policy_of(old.view) and policy_of(desired):
        spec["Mode"] = {"Replicated": {}}  # the file's count is only the initial one
    if any(port.host_ip for port in old.view.ports):  # a port without HostIP would otherwise keep its old one
        for port in spec.get("EndpointSpec", {}).get("Ports", ()):
            port.setdefault("HostIP", "")
    is_by_admin = bool(before.users.rows) and restricted(draft.stack.user) is None
    if is_by_admin and not draft.stack.exact_files and keeps_net_raw_dropped(before, old, desired):
        dropped = sorted([*desired.task_template.container.capability_drop, NET_RAW])
        spec["TaskTemplate"].setdefault("ContainerSpec", {})["CapabilityDrop"] = dropped
    command = c.UpdateService(service=old.id, version=old.version, spec=compact_json(spec), auth=auth)
    draft.admit("service", desired.name, "update", command)
    changed = draft.steps[-1].differences
    is_same_job = (
        old.runs is None and is_unscheduled_job(desired) and not jobs.changes_work(changed, placement)
    )
    has_new_auth = auth not in ("", old.auth)
    if reason := restarted or _reason_to_update(draft, old, is_same_job=is_same_job):
        draft.amend(notes=(reason,))
    elif is_same_job and not draft.stack.exact_files:
        changed = tuple(filter(jobs.is_label, changed))
        if (changed or has_new_auth) and gate_is_open(before):
            _keep_run(draft, before, old, command)
    if has_new_auth:
        draft.amend(notes=("its registry credentials are replaced",))
    elif not (changed or reason):
        _undo_step(draft, before)
        draft.add(Step("service", old.name, "keep", old.id))


def _keep_run(draft: Draft, before: ClusterState, job: Service, command: c.UpdateService) -> None:
    """Replace the job's step with one that changes only its labels and credentials, and does not run it."""
    labels = draft.state.services[job.id].requested.view.labels
    text = compact_json(parse_spec(job.spec) | {"Labels": labels})
    _undo_step(draft, before)
    draft.admit("service", job.name, "update", structs.replace(command, spec=text, keeps_run=True))


def _undo_step(draft: Draft, before: ClusterState) -> None:
    draft.state = before
    draft.steps.pop()


def _reason_to_update(draft: Draft, old: Service, *, is_same_job: bool) -> str:
    """Return what an update does even if the spec is unchanged, or ""."""
    if old.update is not None and old.update.state in update.PAUSED_STATES and not old.update.by_user:
        if draft.state.services[old.id].update == old.update:
            return (
                "its update stays paused, because this version has only answered with errors: "
                f"'swarmpy service update --force {old.name}' tries it again"
            )
        return "its paused update is resumed"
    if not is_same_job:
        return ""
    return jobs.reason_to_repeat(draft.state, old) or draft.due_steps.get(old.name.lower(), "")


def _remaining(draft: Draft, service: Service, desired: ServiceSpec) -> Iterator[str]:
    """Yield the ways in which the service still differs from the file after its step."""
    latest = service.requested
    for port, wanted in zip(latest.view.ports, desired.ports, strict=False):
        if port.source != wanted.source:
            yield (
                f"port {port.target_port} keeps source={port.source}, which the file cannot set: change it "
                "with 'swarmpy service update'"
            )
    yield from definition_conflicts(draft.state, latest)
    if draft.steps[-1].action == "keep" and latest is not service and service.held:
        yield f"its update waits for its dependencies: see 'swarmpy explain {service.name}'"


def _check_references(draft: Draft, spec: ServiceSpec) -> None:
    """Reject a missing network, and a pushed image that is gone.

    An update would otherwise mistake the missing image's ID for a registry's digest.
    """
    state = draft.state
    container = spec.task_template.container
    if (image_id := pushed_id(container)) and image_id not in state.images:
        message = (
            f"image {container.image} was pruned or pushed to another cluster: deploy with --build, or "
            "push that image with 'swarmpy image push' (the report.txt of an import has the commands), "
            f"or remove the label {IMAGE_LABEL} if it is in a registry"
        )
        raise StackError("service", spec.name, NotFound(message))
    for name in absent_networks(state, spec):
        raise StackError("service", spec.name, network_not_found(name))


def absent_networks(state: ClusterState, spec: ServiceSpec) -> list[str]:
    """Return the networks of a service that do not exist."""
    names = (network.target for network in spec.task_template.networks)
    return [
        one for one in names if not (one in PREDEFINED or one in state.networks or state.network_named(one))
    ]


def network_not_found(name: str) -> NotFound:
    """Return the error for an external network that does not exist."""
    return NotFound(f"network {name} not found; create it with 'swarmpy network create -d overlay {name}'")


def _resolve_files(draft: Draft, service: str, spec: dict[str, Any]) -> None:
    container = spec.get("TaskTemplate", {}).get("ContainerSpec", {})
    for prefix in ("Secret", "Config"):
        for reference in container.get(f"{prefix}s", ()):
            kind = prefix.lower()
            name = reference.get(f"{prefix}Name", "")
            if (found := draft.state.named(REGISTRY[kind], name)) is None:
                raise StackError("service", service, file_not_found(kind, name))
            reference[f"{prefix}ID"] = found.id


def file_not_found(kind: str, name: str) -> NotFound:
    """Return the error for an external secret or config that does not exist."""
    return NotFound(f"{kind} not found: {name}; create it with 'swarmpy {kind} create {name} FILE'")
