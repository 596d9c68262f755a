"""The steps that return a stack to the specs of an earlier release."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from msgspec.structs import replace as replace_fields

from swarmpy.features.stacks.plan.deploy import Stack, StackError, Step, networks, services
from swarmpy.features.stacks.plan.deploy.diff import changed_paths
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.planner import keeps_authenticator
from swarmpy.features.stacks.plan.releases import held, run_once, undo
from swarmpy.features.stacks.plan.settings import rollbacks, stored
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import REGISTRY, SERVICE
from swarmpy.model.labels import dependencies
from swarmpy.model.objects import Release, ReleaseSpec, Service, User
from swarmpy.model.specs import ServiceSpec, service_view
from swarmpy.plan.admission.network import without_removed
from swarmpy.plan.canary.status import wants_canary
from swarmpy.plan.declaration import AdmitStep
from swarmpy.plan.lookup.namespaces import bypassed_owner
from swarmpy.plan.lookup.stacks import is_followed, owned
from swarmpy.plan.orchestrator.namespaces import is_sharer
from swarmpy.plan.orchestrator.update_failures import downgrade_note
from swarmpy.plan.releases import history, specs
from swarmpy.plan.releases.data import is_unscheduled_job
from swarmpy.plan.settings.specs import comparable, without_settings
from swarmpy.plan.volume_lifecycle.image_volumes import unkept_data
from swarmpy.plan.volumes.saved import repositories
from swarmpy.state.cluster_state import ClusterState


def choose_target(
    state: ClusterState, current: Release, number: int | None, *, run_jobs: bool = False
) -> Release:
    """Return the release `number`, or else the `default_target`. Raises ClusterError."""
    stack = current.stack
    if number is not None:
        target = history.numbered(state, stack, number)
        if not history.specs_of(state, target):
            raise FailedPrecondition(f"release {number} has no services on record: choose another one")
        return target
    target = _implied_target(state, current, run_jobs=run_jobs)
    if bypassing := bypasses(state, target):
        raise FailedPrecondition(
            f"in release {target.number}, {describe_bypasses(bypassing)}: if that is meant, run 'swarmpy "
            f"stack rollback --to {target.number} {stack}'"
        )
    return target


def bypasses(state: ClusterState, target: Release) -> dict[str, str]:
    """Return the services that share another service's network now, such as a VPN's, but not in `target`.

    Each name maps to the name of that other service. Such a service leaves the shared network only if a
    person names the release explicitly.
    """
    found = {}
    for name, kept in sorted(history.specs_of(state, target).items()):
        service = state.service_named(name)
        if service is not None and is_sharer(service):
            earlier = service_view(specs.text_of(kept)).task_template
            found[name] = bypassed_owner(service.view.task_template, earlier)
    return {name: owner for name, owner in found.items() if owner}


def downgrades(state: ClusterState, target: Release, returned: Collection[str] = ()) -> dict[str, str]:
    """Return the databases that must not return to the major version in `target`, each with the reason."""
    found = {}
    for name, kept in sorted(history.specs_of(state, target).items()):
        service = state.service_named(name)
        if service and (note := downgrade_note(state, service, specs.text_of(kept), returned)):
            found[name] = note
    return found


def describe_bypasses(bypassing: Mapping[str, str]) -> str:
    """Return a phrase such as "app would send past vpn"."""
    return f"{', '.join(bypassing)} would send past {', '.join(sorted(set(bypassing.values())))}"


def _implied_target(state: ClusterState, current: Release, *, run_jobs: bool) -> Release:
    stack = current.stack
    # Repeating the command would undo the rollback that is running.
    if current.restores and current.state == "running":
        raise FailedPrecondition(
            f"stack {stack} is being rolled back to release {current.restores}: wait for that, or name "
            "a release with --to"
        )
    if _has_undone_a_deployment(state, current):
        return last_good(state, current)
    if found := default_target(state, current, run_jobs=run_jobs):
        return found
    same = last_good(state, current)
    raise FailedPrecondition(
        f"stack {stack} already runs the services of release {same.number}, and no successful one before "
        f"differs: see 'swarmpy stack history {stack}', and name one with --to"
    )


def _has_undone_a_deployment(state: ClusterState, current: Release) -> bool:
    """Return whether `current` is the automatic rollback of a `stack deploy --atomic`.

    Scripts often roll back after any failed deployment. That second rollback must not remove the good version
    too.
    """
    if current.source != "rollback" or is_followed(state, current.stack):
        return False
    return any(
        release.number == current.number - 1 and release.atomic and release.state == "failed"
        for release in history.releases_of(state, current.stack)
    )


def last_good(state: ClusterState, current: Release) -> Release:
    """Return the last successful release before `current`, to undo only `current`. Raises ClusterError."""
    stack = current.stack
    if (found := history.last_successful(state, stack, current.number)) is None:
        raise FailedPrecondition(
            f"no release of stack {stack} before release {current.number} succeeded: see 'swarmpy stack "
            f"history {stack}', and name one with --to"
        )
    return found


def default_target(state: ClusterState, current: Release, *, run_jobs: bool = False) -> Release | None:
    """Return the last successful release that differs from `current` in what a rollback restores.

    If a job has made `current` fail, the last successful release is returned even if only its jobs differ.
    """
    with_jobs = run_jobs or current.state == "failed"
    found = history.last_successful(state, current.stack, current.number)
    if any(service.view.is_job for service in filter(None, map(state.service_named, current.failed))):
        return found
    while found is not None and not _differs(state, found, current, with_jobs=with_jobs):
        found = history.last_successful(state, current.stack, found.number)
    return found


def _differs(state: ClusterState, target: Release, current: Release, *, with_jobs: bool) -> bool:
    old = _declared(state, target, leave_out=current.specs)
    new = _declared(state, current, leave_out=target.specs)
    added = (service_view(text) for name, text in new.items() if name not in old)
    if any(with_jobs or not is_unscheduled_job(spec) for spec in added):
        return True
    return any(
        name not in new or changed_paths(comparable(text), comparable(new[name]))
        for name, text in old.items()
        if with_jobs or not run_once.runs_once(state, target, service_view(text))
    )


def _declared(state: ClusterState, release: Release, leave_out: tuple[str, ...] = ()) -> dict[str, str]:
    """Return a release's specs by name, without the settings of its time. `leave_out` has IDs of specs."""
    settings = stored.of_release(release)
    wanted = set(release.specs).difference(leave_out)
    kept = history.specs_of(state, release).values()
    return {spec.name: without_settings(specs.text_of(spec), settings) for spec in kept if spec.id in wanted}


def _with_settings(state: ClusterState, target: Release, stack: Stack) -> Stack:
    """Return the stack with its present settings, as a rollback to `target` applies them.

    A replica count that was set by hand stays, unless the operator has chosen a target other than the
    default.
    """
    default = default_target(state, history.releases_of(state, target.stack)[-1])
    return rollbacks.apply(state, target, stack, keeps_counts=default is not None and default.id == target.id)


def _restored(
    state: ClusterState, target: Release, *, run_jobs: bool
) -> tuple[ClusterState, Release, dict[str, str]]:
    """Return the release as it really ran (`held.as_it_ran`), or unchanged with `run_jobs`.

    When the jobs run again, the held updates wait for them again.
    """
    if run_jobs:
        return state, target, {}
    try:
        return held.as_it_ran(state, target)
    except FailedPrecondition as error:
        raise StackError("stack", target.stack, error) from None


def release_for(
    state: ClusterState, target: Release, key: str, message: str, *, run_jobs: bool = False
) -> Release:
    """Return the release, without its steps, that rolls the stack back to `target`. Raises StackError."""
    state, target, _ = _restored(state, target, run_jobs=run_jobs)
    stack = Stack(target.stack, services=tuple((text, "") for text in _declared(state, target).values()))
    return Release(
        id=key,
        stack=target.stack,
        source="rollback",
        message=message,
        restores=target.number,
        commit=target.commit,
        dirty=target.dirty,
        settings=_with_settings(state, target, stack).settings,
    )


def plan(  # noqa: PLR0913 - each kind of rollback has its own keyword
    now: int,
    state: ClusterState,
    target: Release,
    seed: str,
    *,
    admit: AdmitStep,
    run_jobs: bool = False,
    user: User | None = None,
    leave: Collection[str] = (),
    returned: Collection[str] = (),
) -> list[Step]:
    """Return the steps in submission order. New IDs derive from `seed`. Raises StackError.

    The services in `leave` stay as they are, and no service waits for them. `returned` has the volumes and
    folders whose data is restored too.
    """
    state, target, warnings = _restored(state, target, run_jobs=run_jobs)
    for name, note in downgrades(state, target, returned).items():
        if name not in leave:
            with_data = f"; otherwise run '{undo.by_release(target.stack, target.number)}'"
            raise StackError(
                "service", name, FailedPrecondition(note + with_data if repositories(state) else note)
            )
    kept = history.specs_of(state, target)
    texts = _declared(state, target)
    skipped = {
        name
        for name, text in texts.items()
        if not run_jobs and run_once.runs_once(state, target, service_view(text))
    }
    restored = {name: text for name, text in texts.items() if name not in skipped and name not in leave}
    wanted = tuple((text, _auth(state, kept[name])) for name, text in sorted(restored.items()))
    stack = _with_settings(state, target, Stack(target.stack, services=wanted, exact_files=True, user=user))
    draft = Draft(now, without_removed(state), stack, seed, admit)
    for service in owned(state, SERVICE, target.stack):
        if service.name in target.held and service.name not in kept and service.awaits_start:
            draft.add(Step("service", service.name, "keep", service.id))
        elif service.name not in kept and service.name not in leave:
            _remove(draft, service, run_jobs=run_jobs)
    draft.stage += 1
    for name, network in history.specs_of(state, target, "network").items():
        if draft.state.network_named(name) is None:
            networks.ensure(draft, specs.text_of(network), state)
    for text in restored.values():
        _check_restorable(draft, target, service_view(text))
    services.deploy(draft, {})
    for name in sorted(skipped):
        job = state.service_named(name)
        if job is None or specs.of_service(state, job).id != kept[name].id:
            note = "the job is left as it is; --run-jobs restores it and runs it again"
            draft.add(Step("service", name, "keep", job.id if job else "", notes=(note,)))
    untouched = {name.lower() for name in (*skipped, *leave)}
    steps = [_finish(state, step, restored.get(step.name, ""), untouched) for step in draft.steps]
    bypassing = {name: f"it no longer sends through {one}" for name, one in bypasses(state, target).items()}
    return [_with_warning(_with_warning(step, warnings), bypassing) for step in steps]


def _with_warning(step: Step, warnings: Mapping[str, str]) -> Step:
    if step.kind != "service" or step.name not in warnings:
        return step
    return replace(step, warnings=(*step.warnings, warnings[step.name]))


def _auth(state: ClusterState, kept: ReleaseSpec) -> str:
    """Return the registry credentials to set, or "" to keep the service's present ones.

    The present ones stay if they are for the same registry or account, because the old ones may have expired.
    """
    service = state.service_named(kept.name)
    image = service.requested.view.task_template.container.image if service else ""
    same = image.partition("/")[0] == kept.image.partition("/")[0]
    return "" if service and service.requested.auth and same else kept.auth


def _remove(draft: Draft, service: Service, *, run_jobs: bool) -> None:
    """Remove a service that was added later, unless that would delete data or interrupt a migration."""
    if keeps_authenticator(draft, service):
        return
    if is_unscheduled_job(service.view) and not run_jobs:
        note = "the job was added later, and is left as it is"
        draft.add(Step("service", service.name, "keep", service.id, notes=(note,)))
    elif address := _only_holder(draft.state, draft.stack, service):
        message = (
            f"was added later and keeps running, because a flag gave it the route {address}: "
            f"'swarmpy service rm {service.name}' removes it"
        )
        draft.add(Step("service", service.name, "leave", service.id, remaining=(message,)))
    elif any(unkept_data(draft.state, task) for task in draft.state.tasks_of(service.id)):
        message = (
            "was added later and keeps running, because its anonymous volume would be deleted: "
            f"'swarmpy service rm {service.name}' removes both"
        )
        draft.add(Step("service", service.name, "leave", service.id, remaining=(message,)))
    else:
        draft.admit("service", service.name, "remove", c.RemoveService(service=service.id))


def _only_holder(state: ClusterState, stack: Stack, service: Service) -> str:
    """Return the address of a route that a flag gave the service, and that no restored service gets."""
    previous = rollbacks.before_failure(state, stack.name)
    if previous and service.name not in history.specs_of(state, previous):
        return ""  # the service was added by the failed release
    restored = {route.address for text, _ in stack.services for route in service_view(text).routes}
    given = stack.settings.routes if stack.settings else {}
    return next(
        (key for key, one in given.items() if one.service == service.name and key not in restored), ""
    )


def _check_restorable(draft: Draft, target: Release, spec: ServiceSpec) -> None:
    service = draft.state.service_named(spec.name)
    problem = ""
    if service is not None and service.view.mode.api_name != spec.mode.api_name:
        problem = f"its mode was {spec.mode.api_name}: deploy that version's files with --recreate"
    for file in spec.task_template.container.files:
        if file.id not in draft.state.table(REGISTRY[file.kind]):
            problem = f"its {file.kind} {file.name} was removed: deploy that version's files instead"
    if problem:
        message = f"cannot return to release {target.number}: {problem}"
        raise StackError("service", spec.name, FailedPrecondition(message))


def _finish(state: ClusterState, step: Step, text: str, untouched: set[str]) -> Step:
    """Adjust a service's step so that it waits neither for a canary nor for a service that is not restored.

    Also warn if the image has no digest, because its name may mean another image by now.
    """
    if step.kind != "service" or step.action not in ("create", "update"):
        return step
    spec = service_view(text)
    if isinstance(step.command, c.UpdateService) and wants_canary(spec):
        step = replace(step, command=replace_fields(step.command, skip_canary=True))
    if not untouched.isdisjoint(dependencies.from_labels(spec.labels)):
        step = replace(step, ignores_dependencies=True)
    image = spec.task_template.container.image
    service = state.service_named(step.name)
    if "@" not in image and (service is None or service.view.task_template.container.image != image):
        warning = f"image {image} was deployed without a digest, so tasks run what that name means now"
        step = replace(step, warnings=(*step.warnings, warning))
    return step
