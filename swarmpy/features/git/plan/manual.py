"""What a commit does to the manual changes of its stack.

The commit keeps the stack's settings. It reverts all other manual changes, and warnings name them.
"""

from collections.abc import Iterator
from dataclasses import replace

import msgspec

from swarmpy.features.stacks.plan.deploy import Stack, StackError, Step
from swarmpy.features.stacks.plan.deploy.diff import changed_paths
from swarmpy.features.stacks.plan.releases import recording, run_once
from swarmpy.features.stacks.plan.settings import deployment, stored
from swarmpy.model import compose_terms
from swarmpy.model.audit import Caller
from swarmpy.model.commands import AnyCommand
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Build, Release, ReleaseSpec
from swarmpy.model.specs import service_view
from swarmpy.plan.declaration import Admitted
from swarmpy.plan.orchestrator.update_failures import downgrade_note
from swarmpy.plan.releases import history, specs
from swarmpy.plan.settings.specs import comparable, without_settings
from swarmpy.state.cluster_state import ClusterState


def _gets_imported_volume(state: ClusterState, stack: Stack, name: str) -> bool:
    """Return whether a commit gives the service a volume that exists, and that no service mounts yet.

    The operator is told to stop a service while its data is copied to such a volume. This commit must start
    the service again. Started earlier, the service would write to the original data. It cannot start later
    either, because the release may wait for it.
    """
    sources = set[str]()
    for text, _ in stack.services:
        spec = service_view(text)
        if spec.name == name:
            sources = {mount.source for mount in spec.task_template.container.mounts}
    for service in state.services:
        sources -= {mount.source for mount in service.view.task_template.container.mounts}
    return any(state.volumes_named(source) for source in sources)


def with_settings(state: ClusterState, stack: Stack, build: Build) -> Stack:
    """Return a commit's stack with the stored settings applied. Raises StackError.

    Jobs that would undo a rollback are marked as skipped.
    """
    if build.head not in ("", build.commit):
        _check_no_downgrade(state, stack)
    settings = stored.of(state, stack.name)
    counts = {
        name: count
        for name, count in settings.replicas.items()
        if not _gets_imported_volume(state, stack, name)
    }
    settings = msgspec.structs.replace(settings, replicas=counts)
    stack = deployment.apply(state, stack, settings, "repeat" if build.head else "commit")
    return replace(stack, skipped_jobs=stack.skipped_jobs | _skipped_jobs(state, stack, build))


def _check_no_downgrade(state: ClusterState, stack: Stack) -> None:
    """New variables for the commit of a rollback must not take back a database that it has left out."""
    for text, _ in stack.services:
        service = state.service_named(service_view(text).name)
        if service and (note := downgrade_note(state, service, text)):
            raise StackError("service", service.name, FailedPrecondition(note))


def _skipped_jobs(state: ClusterState, stack: Stack, build: Build) -> frozenset[str]:
    """Return the names of the run-once jobs that this build must not run.

    New variables for a commit that the stack was rolled back to must not run its old migrations.
    """
    if build.head in ("", build.commit):
        return frozenset()
    for release in reversed(history.releases_of(state, stack.name)):
        if release.restores:
            *_, origin = history.lineage(state, stack.name)
            if origin.held:  # that release's services still wait for those jobs to complete
                break
            views = (service_view(text) for text, _ in stack.services)
            return frozenset(view.name for view in views if run_once.runs_once(state, origin, view))
        if release.source == "deploy" and release.commit != build.commit:
            break
    return frozenset()


def annotated(state: ClusterState, stack: str, steps: list[Step]) -> list[Step]:
    """Return a commit's steps, with a warning for each manual change that a step reverts.

    The warnings name keys, and never contain values.
    """
    return [
        replace(step, warnings=(*step.warnings, *_reverted(state, stack, step)))
        if step.kind == "service"
        else step
        for step in steps
    ]


def _reverted(state: ClusterState, stack: str, step: Step) -> Iterator[str]:
    base, manual = _since_commit(state, stack)
    causes = [item for item in manual if step.name in item.changed]
    if base is None or not causes:
        return
    declared = history.specs_of(state, base).get(step.name)
    actual = _present(state, step.name)
    what = ""
    if declared and actual:
        planned = {item.path for item in step.differences}
        if paths := sorted(planned & _diverging_fields(state, base, declared, actual)):
            keys = dict.fromkeys(compose_terms.key_of("service", path) for path in paths)
            what = f"the manual change of {', '.join(keys)}"
    elif declared and step.action == "create":
        what = "its manual removal"
    elif actual and step.action == "remove":
        what = "its manual creation"
    if what:
        authors = ", ".join(sorted({item.author or "an unknown user" for item in causes}))
        yield f"this commit reverts {what} (by {authors})"


def _since_commit(state: ClusterState, stack: str) -> tuple[Release | None, list[Release]]:
    """Return the release that represents the repository's files, and the manual releases made since."""
    base = None
    manual: list[Release] = []
    for release in history.lineage(state, stack, past_deployments=True):
        if history.is_pushed(state, release):
            return release, manual
        if release.restores:
            base = release
        else:
            manual.append(release)
    return base, manual


def _present(state: ClusterState, name: str) -> ReleaseSpec | None:
    service = state.service_named(name)
    return specs.of_service(state, service) if service else None


def _diverging_fields(
    state: ClusterState, base: Release, declared: ReleaseSpec, actual: ReleaseSpec
) -> set[str]:
    """Return the fields in which a service differs from its file, apart from settings."""
    wanted = without_settings(specs.text_of(declared), stored.of_release(base))
    settings = stored.of(state, base.stack)
    text = specs.text_of(actual)
    paths = changed_paths(comparable(wanted), comparable(without_settings(text, settings)))
    if settings.replicas.get(actual.name):
        paths.add("Mode.Replicated.Replicas")
    return paths


def with_warning(
    now: int, state: ClusterState, command: AnyCommand, admitted: Admitted, caller: Caller | None
) -> Admitted:
    """Add a warning to the result of a manual change that the next commit reverts."""
    if not isinstance(command, recording.RECORDED) or not state.follows.rows:
        return admitted
    changes, result = admitted
    warnings = list(result.warnings)
    for stack, names in sorted(recording.changed_services(state, changes).items()):
        follow = state.follows.get(stack)
        if follow is None or not follow.branch or (caller and caller.user_id == follow.user_id):
            continue
        after = state.with_changes(changes, at=now)
        warnings += (
            f"stack {stack} follows a repository, so the next commit reverts this change to service {name}: "
            "make it there too"
            for name in sorted(names)
            if _diverges_from_file(state, after, stack, name)
        )
    return changes, msgspec.structs.replace(result, warnings=tuple(warnings))


def _diverges_from_file(before: ClusterState, after: ClusterState, stack: str, name: str) -> bool:
    """Return whether a change makes a service differ from its Compose file, so that a commit reverts it."""
    base, _ = _since_commit(before, stack)
    if base is None:
        return True
    declared = history.specs_of(before, base).get(name)
    old = _present(before, name)
    new = _present(after, name)
    if declared is None or new is None:
        return declared is not new
    paths = _diverging_fields(after, base, declared, new)
    if old is not None:
        views = [service_view(specs.text_of(item)) for item in (old, new)]
        paths &= changed_paths(*views)
        # an external secret or config keeps its new revision
        for file in views[1].task_template.container.files:
            found = after.table(REGISTRY[file.kind]).get(file.id)
            is_external = found is not None and found.view.labels.get(NAMESPACE_LABEL) != stack
            if is_external and file.id not in before.table(REGISTRY[file.kind]):
                return False
    return bool(paths)
