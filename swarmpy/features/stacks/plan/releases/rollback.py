"""The steps that return a stack to the specs of an earlier release."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from swarmpy.features.stacks.plan.deploy import Stack, StackError, Step, networks, services
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import REGISTRY, SERVICE
from swarmpy.model.labels import cron, dependencies
from swarmpy.model.objects import Release, ReleaseSpec, Service, User
from swarmpy.model.specs import ServiceSpec, service_view
from swarmpy.plan.admission.declaration import AdmitStep
from swarmpy.plan.admission.network import without_removed
from swarmpy.plan.canary.status import wants_canary
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.releases import history, specs
from swarmpy.plan.volumes.image_volumes import unkept_paths
from swarmpy.plan.volumes.mounts import is_disposable
from swarmpy.state.cluster_state import ClusterState


def choose_target(state: ClusterState, current: Release, number: int | None) -> Release:
    """Return the release `number`, or the last successful one before `current`. Raises ClusterError."""
    stack = current.stack
    if number is not None:
        target = history.numbered(state, stack, number)
        if not history.specs_of(state, target):
            raise FailedPrecondition(f"release {number} has no services on record: choose another one")
        return target
    if current.restores and current.state == "running":  # repeating the command would undo it
        raise FailedPrecondition(
            f"stack {stack} is being rolled back to release {current.restores}: wait for that, or name "
            "a release with --to"
        )
    if (found := history.last_successful(state, stack, current.number)) is None:
        raise FailedPrecondition(
            f"no release of stack {stack} before release {current.number} succeeded: see 'swarmpy stack "
            f"history {stack}', and name one with --to"
        )
    return found


def plan(
    now: int,
    state: ClusterState,
    target: Release,
    seed: str,
    *,
    admit: AdmitStep,
    run_jobs: bool = False,
    user: User | None = None,
) -> list[Step]:
    """Return the steps in submission order. New IDs derive from `seed`. Raises StackError."""
    kept = history.specs_of(state, target)
    texts = {name: specs.text_of(spec) for name, spec in kept.items()}
    skipped = {name for name, text in texts.items() if _runs_once(service_view(text)) and not run_jobs}
    restored = {name: text for name, text in texts.items() if name not in skipped}
    wanted = tuple((text, _auth(state, kept[name])) for name, text in restored.items())
    stack = Stack(target.stack, services=wanted, exact_files=True, user=user)
    draft = Draft(now, without_removed(state), stack, seed, admit)
    for service in owned(state, SERVICE, target.stack):
        if service.name not in kept:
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
    jobs = {name.lower() for name in skipped}
    return [_finish(state, step, restored.get(step.name, ""), jobs) for step in draft.steps]


def _runs_once(spec: ServiceSpec) -> bool:
    return spec.is_job and cron.LABEL not in spec.labels


def _auth(state: ClusterState, kept: ReleaseSpec) -> str:
    """Return the credentials to set. The service's present ones stay if they are for the same registry or
    account, because the old ones may have expired.
    """
    service = state.service_named(kept.name)
    image = service.requested.view.task_template.container.image if service else ""
    same = image.partition("/")[0] == kept.image.partition("/")[0]
    return "" if service and service.requested.auth and same else kept.auth


def _remove(draft: Draft, service: Service, *, run_jobs: bool) -> None:
    """Remove a service that was added later, unless that would delete data or interrupt a migration."""
    mounts = [mount for mount in service.view.task_template.container.mounts if not is_disposable(mount)]
    anonymous = any(mount.type in ("", "volume") and not mount.source for mount in mounts)
    if _runs_once(service.view) and not run_jobs:
        note = "the job was added later, and is left as it is"
        draft.add(Step("service", service.name, "keep", service.id, notes=(note,)))
    elif anonymous or any(map(unkept_paths, draft.state.tasks_of(service.id))):
        message = (
            "was added later and keeps running, because its anonymous volume would be deleted: "
            f"'swarmpy service rm {service.name}' removes both"
        )
        draft.add(Step("service", service.name, "leave", service.id, remaining=(message,)))
    else:
        draft.admit("service", service.name, "remove", c.RemoveService(service=service.id))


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


def _finish(state: ClusterState, step: Step, text: str, skipped_jobs: set[str]) -> Step:
    """Keep a service from waiting for a canary or for a job that will not run, and warn of an image that is
    only a name.
    """
    if step.kind != "service" or step.action not in ("create", "update"):
        return step
    spec = service_view(text)
    if isinstance(step.command, c.UpdateService) and wants_canary(spec):
        step = replace(step, command=msgspec.structs.replace(step.command, skip_canary=True))
    if not skipped_jobs.isdisjoint(dependencies.from_labels(spec.labels)):
        step = replace(step, ignores_dependencies=True)
    image = spec.task_template.container.image
    service = state.service_named(step.name)
    if "@" not in image and (service is None or service.view.task_template.container.image != image):
        warning = f"image {image} was deployed without a digest, so tasks run what that name means now"
        step = replace(step, warnings=(*step.warnings, warning))
    return step
