"""Records the changes that ordinary requests make to a stack's services as releases."""

from msgspec.structs import replace

from swarmpy.features.stacks.plan.releases import undo
from swarmpy.features.stacks.plan.releases.ledger import Ledger
from swarmpy.features.stacks.plan.route_check import baseline
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Release, RouteCheck, Service
from swarmpy.model.specs import service_view
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.plan.orchestrator.update_failures import ROLLBACK_STARTED
from swarmpy.plan.releases import history, specs
from swarmpy.plan.volumes.mounts import record_of
from swarmpy.plan.volumes.saved import data_of
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

RECORDED = (c.CreateService, c.UpdateService, c.RemoveService, c.ReviseFile)
"""The commands that are recorded as releases. Autoscaling, restarts and runs of a job are not."""
MAX_LAST_RELEASES = 256
"""How many removed stacks keep their last release number."""


def record(now: int, state: ClusterState, changes: list[Change], caller: Caller | None) -> list[Change]:
    """Return a command's changes, with those to the history of each stack that it affects.

    A stack ends with its last service, and so do its history and its settings.
    """
    if not (changed := changed_services(state, changes)):
        return changes
    ledger = Ledger(now, state)
    opened = {stack: _open(ledger, stack, names, caller) for stack, names in sorted(changed.items())}
    ledger.apply(changes)
    for stack, release in opened.items():
        if not any(history.stack_of(item) == stack for item in ledger.state.services.rows.values()):
            check_not_mixed(state, stack)
            ledger.apply(_keep_last_number(ledger.state, stack))
            ledger.apply(history.drop(ledger.state, stack, history.releases_of(ledger.state, stack), set()))
            ledger.apply(stored.after_removal(ledger.state, stack))
        elif release is not None:
            is_update = any(_is_update(state, ledger.state, name) for name in changed[stack])
            _store(ledger, _judged(ledger, release, changed[stack]) if is_update else release, changed[stack])
    return ledger.changes


def _keep_last_number(state: ClusterState, stack: str) -> list[Change]:
    """Keep a removed stack's last release number, so that a new stack of that name continues the numbering.

    This is needed if a command for a rollback with data may have been printed. Its `--to` would otherwise
    name a release of the new stack, and so restore other data.
    """
    cluster = state.cluster
    releases = history.releases_of(state, stack)
    if cluster is None or cluster.snapshots is None or not releases:
        return []
    kept = {spec.id: spec for one in releases for spec in history.specs_of(state, one).values()}.values()
    has_data = (
        any(run.scope and run.scope.stack == stack for run in state.snapshots)
        or data_of(state, {spec.name for spec in kept})
        or any(service_view(specs.text_of(spec)).task_template.container.mounts for spec in kept)
    )
    if releases[-1].number == 1 or not has_data:
        return []
    others = [item for item in cluster.last_releases.items() if item[0] != stack]
    numbers = dict([*others, (stack, releases[-1].number)][-MAX_LAST_RELEASES:])
    return [Put(replace(cluster, last_releases=numbers), "stack removed")]


def changed_services(before: ClusterState, changes: list[Change]) -> dict[str, set[str]]:
    """Return, by stack, the names of the services whose spec changes."""
    changed: dict[str, set[str]] = {}
    for change in (change for change in changes if change.key[0] == "service"):
        old = before.services.get(change.key[1])
        new = change.item if isinstance(change, Put) and isinstance(change.item, Service) else None
        members = [item for item in (old, new) if item and history.stack_of(item)]
        if members and (old is None or new is None or _differs(before, old, new)):
            for item in members:
                changed.setdefault(history.stack_of(item), set()).add(item.name)
    return changed


def _differs(state: ClusterState, old: Service, new: Service) -> bool:
    return specs.of_service(state, old).id != specs.of_service(state, new).id


def _open(ledger: Ledger, stack: str, names: set[str], caller: Caller | None) -> Release | None:
    """Return the release that records the change, or None if a release that is being applied will
    record it.
    """
    last = history.latest(ledger.state, stack)
    if last is not None and last.steps:
        return None
    if last and history.joined(ledger.now, ledger.state, stack, names, caller):
        reopened = replace(last, state="running", reason="", failed=(), ended_at=0)
        return undo.with_snapshot(ledger.now, ledger.state, reopened)
    number = ledger.close_latest(stack) + 1
    author = history.author_of(ledger.state, caller)
    key = ledger.new_id(stack, number)
    process = history.process_of(caller)
    release = Release(id=key, stack=stack, number=number, source="api", author=author, process=process)
    return undo.with_snapshot(ledger.now, ledger.state, ledger.with_earlier_failures(release))


def _is_update(before: ClusterState, after: ClusterState, name: str) -> bool:
    """Return whether the service's tasks are to be replaced, other than by a rollback."""
    old = before.service_named(name)
    new = after.service_named(name)
    if old is None or new is None or new.view.is_job or (new.update and new.update.state == ROLLBACK_STARTED):
        return False
    return old.requested.spec_version != new.requested.spec_version


def _judged(ledger: Ledger, release: Release, names: set[str]) -> Release:
    """Return the release with a check of its stack's routes, whose baselines the leader takes next."""
    check = release.route_check
    if check is None and baseline.queries(ledger.state, release, names.union(release.changed)):
        check = RouteCheck(baselines=())
    elif check is not None and check.state == "passed":
        check = replace(check, state="judging", reason="")
    return replace(release, route_check=check)


def _store(ledger: Ledger, release: Release, names: set[str]) -> None:
    state = ledger.state
    if release.specs:  # encoding the whole stack again for each request would take quadratic time
        kept = (state.release_specs[key] for key in release.specs)
        found = [spec for spec in kept if spec.kind != "service" or spec.name not in names]
        members = (item for name in sorted(names) if (item := state.service_named(name)))
        found += (
            specs.of_service(state, item) for item in members if history.stack_of(item) == release.stack
        )
    else:
        found = ledger.stack_specs(release.stack)
    changed = tuple(sorted(names.union(release.changed)))
    ledger.store_specs(replace(release, changed=changed, applied_at=ledger.now), found)


def cancel_steps(ledger: Ledger, service: Service) -> None:
    """Fail the release that is being applied to a removed service's stack.

    Its remaining steps would otherwise undo `stack rm`.
    """
    if (last := history.latest(ledger.state, history.history_of(service))) is not None and last.steps:
        check_not_mixed(ledger.state, last.stack)
        ledger.end(
            last,
            release_outcome.Verdict("failed", f"service {service.name} was removed while it was applied"),
        )
    if last is not None and last.is_standalone:
        ledger.apply(
            history.drop(ledger.state, last.stack, history.releases_of(ledger.state, last.stack), set())
        )


def check_not_mixed(state: ClusterState, stack: str) -> None:
    """Raise FailedPrecondition if ending the stack's release would leave its data only partly restored."""
    last = history.latest(state, stack)
    if last is None or last.data is None or not last.awaits_data:
        return
    if replaced := [
        one.name for one in last.data.volumes if one.written and record_of(state, one.name, one.target)
    ]:
        raise FailedPrecondition(
            f"a rollback has partly replaced the data of stack {stack}: try again when it has ended, or see "
            f"'swarmpy status'. To give up, remove {', '.join(replaced)} with 'swarmpy volume rm --force'"
        )
