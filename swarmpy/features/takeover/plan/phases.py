"""The phases of a take-over: their admission, and what the stack's release and other commands do to them.

The stack has services only from `trial` until a return removes them. The project runs only before `stopping`,
and from `restarting` on, or once the stack is `removed`.
"""

from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import quote

from msgspec.structs import replace

from swarmpy.features.stacks.plan.predecessor import project_nodes
from swarmpy.features.stacks.plan.releases import execution, recording
from swarmpy.features.stacks.plan.releases.ledger import MAX_REASON_LENGTH, Ledger
from swarmpy.features.takeover.plan import adoption, exposure
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import ClusterError, FailedPrecondition, NotFound
from swarmpy.model.kinds import NETWORK, SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import Takeover, TakeoverChore, TakeoverPhase, Task
from swarmpy.model.specs import SECOND, service_view
from swarmpy.model.text import first_few
from swarmpy.plan.declaration import ROUTINE, AdmitStep, Admitted, Compound, Declaration
from swarmpy.plan.diagnostics.release_outcome import Verdict, judge
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import DAY, Facts, Problem
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.data import classify
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

LIFETIME = 7 * DAY
"""How long the old containers stay."""
SETTLE_TIME = 2 * SECOND
"""How long the old containers must run after a return to count as running."""
_AFTER_CHORE: dict[TakeoverChore, TakeoverPhase] = {
    "unblock": "removed",
    "block": "done",
    "resume": "returned",
}


def check_idle(state: ClusterState, stack: str) -> None:
    """Raise FailedPrecondition while the old containers are being stopped or started."""
    takeover = state.takeovers.get(stack)
    if takeover is not None and not takeover.has_ended and takeover.phase != "trial":
        raise FailedPrecondition(
            f"the take-over of {stack} is in progress ({takeover.phase}): wait for its end, "
            f"or call it off with 'swarmpy stack hand-back {stack}'"
        )


def is_due(state: ClusterState, takeover: Takeover) -> bool:
    """Return whether the leader has work to do for a take-over that has not ended."""
    return not takeover.has_ended and (takeover.phase != "trial" or not _runs_release(state, takeover))


def _runs_release(state: ClusterState, takeover: Takeover) -> bool:
    release = state.releases.get(takeover.release_id)
    return release is not None and release.state == "running"


def is_cancelled(state: ClusterState, takeover: Takeover) -> bool:
    """Return whether the release has ended before its steps began, as by `stack rm`."""
    return takeover.precedes_release and not _runs_release(state, takeover)


def has_failed(state: ClusterState, takeover: Takeover) -> bool:
    """Return whether the take-over's release has failed, and is still the stack's latest."""
    last = history.latest(state, takeover.id)
    return last is not None and (last.id, last.state) == (takeover.release_id, "failed")


def chore(now: int, state: ClusterState, takeover: Takeover) -> TakeoverChore | None:
    """Return what is due for the old containers of a take-over that has ended.

    They are blocked from starting while the stack exists. Without it they never expire, because they may be
    all that leads to the data, and they resume their restart policies once Compose has started them.
    """
    if not takeover.has_ended:
        return None
    if takeover.node_id not in state.nodes:
        return "expire"
    has_stack = bool(history.service_names(state, takeover.id))
    if takeover.phase == "removed":
        if has_stack:
            return "block"
        return "resume" if state.nodes[takeover.node_id] in project_nodes(state, takeover.id) else None
    if takeover.phase != "returned" and not has_stack:
        return None if owned(state, NETWORK, takeover.id) else "unblock"
    return "expire" if now >= takeover.since + LIFETIME else None


def stopping_tasks(state: ClusterState, takeover: Takeover) -> Iterator[Task]:
    """Yield the tasks of the removed services that have yet to stop. One on another node that is down counts
    only if it may write to the project's data from there.
    """
    tasks = [task for key in takeover.services for task in state.tasks_of(key)]
    tasks += (task for task in state.one_off_tasks() if task.source_id in takeover.services)
    for task in (one for one in tasks if one.node_id and holds_resources(one.status.state)):
        is_near = task.node_id == takeover.node_id or is_reachable(state.nodes.get(task.node_id))
        if is_near or any(one.is_written and one.source in takeover.data for one in classify(state, task)):
            yield task


def _enter(ledger: Ledger, takeover: Takeover, phase: TakeoverPhase) -> None:
    ledger.apply([Put(replace(takeover, phase=phase, since=ledger.now, error=""), f"take-over {phase}")])
    release = ledger.state.releases.get(takeover.release_id)
    if phase in ("done", "failed") and release is not None:  # if Compose runs again, it must not be advised
        ledger.put(replace(release, snapshot=takeover.snapshot, lacks_data=bool(takeover.lacks)))
    if phase == "returned":
        ledger.apply(adoption.released(ledger.state, takeover))


def _call_off(ledger: Ledger, takeover: Takeover, reason: str) -> None:
    """End a take-over whose release has not begun, so that no data has changed."""
    release = ledger.state.releases.get(takeover.release_id)
    if release is not None and release.state == "running":
        ledger.end(replace(release, takeover=None), Verdict("failed", reason))
    _enter(ledger, takeover, "returned" if takeover.phase == "preparing" else "restarting")


def _advance(
    now: int, state: ClusterState, command: c.AdvanceTakeover, _caller: Caller | None, admit: AdmitStep
) -> Admitted:
    takeover = state.takeovers.get(command.stack)
    if takeover is None or (takeover.release_id, takeover.phase) != (command.release_id, command.phase):
        raise NotFound("the take-over has gone on")
    ledger = Ledger(now, state)
    release = state.releases.get(takeover.release_id)
    error = command.error[:MAX_REASON_LENGTH]
    if command.chore == "expire" or (takeover.node_id not in state.nodes and not takeover.precedes_release):
        ledger.apply([Delete("takeover", takeover.id, "expired")])
    elif command.chore:
        _enter(ledger, takeover, _AFTER_CHORE[command.chore])
    elif is_cancelled(state, takeover) or (takeover.precedes_release and command.gives_up):
        _call_off(ledger, takeover, error or "the take-over was called off")
    elif error:
        ledger.apply([Put(replace(takeover, error=error), "take-over held up")])
    elif takeover.phase == "preparing":
        _enter(ledger, replace(takeover, stopped_at=now), "stopping")
    elif takeover.phase == "stopping":
        _enter(ledger, takeover, "saving")
    elif takeover.phase == "saving" and release is not None:
        takeover = replace(takeover, snapshot=command.snapshot, lacks=command.lacks)
        _enter(ledger, takeover, "trial")
        execution.advance(
            ledger, ledger.put(replace(release, takeover=None, snapshot="", applied_at=now)), admit
        )
    elif takeover.phase == "trial":
        _judge(ledger, replace(takeover, down=command.down), admit)
    elif takeover.phase == "returning" and command.snapshot:
        ledger.apply([Put(replace(takeover, replaced=command.snapshot), "replaced data stored")])
    elif takeover.phase == "returning":
        _remove_networks(ledger, takeover.id, admit)
        _enter(ledger, takeover, "restarting")
    else:
        _enter(ledger, replace(takeover, served_at=now - SETTLE_TIME, down=command.down), "returned")
    return ledger.changes, c.Result(id=takeover.id)


def _remove_networks(ledger: Ledger, stack: str, admit: AdmitStep) -> None:
    """Make room for Compose's networks, which have the same names."""
    for network in owned(ledger.state, NETWORK, stack):
        with suppress(ClusterError):  # a lost node has a task on it, but the project's node lets it go
            ledger.apply(admit(ledger.now, ledger.state, c.RemoveNetwork(network=network.id), None)[0])


def _judge(ledger: Ledger, takeover: Takeover, admit: AdmitStep) -> None:
    """End the trial. The services are removed in the entry that finds that no client has reached them."""
    state = ledger.state
    if not has_failed(state, takeover):
        _enter(ledger, replace(takeover, served_at=_served_at(state, takeover)), "done")
        return
    has_run = not state.releases[takeover.release_id].started_nothing
    reason = takeover.reason or exposure.of_state(state, takeover.id) or exposure.of_data(state, takeover)
    reason = (reason or _lack(takeover)) if has_run else ""
    reason = reason or next(adoption.elsewhere(state, takeover), "")
    if takeover.down:
        reason = f"the old container of service {takeover.down[0]} was removed"
    attempt = Ledger(ledger.now, state)
    try:
        if not reason:
            _remove_stack(attempt, replace(takeover, restores_data=has_run and bool(takeover.data)), admit)
    except ClusterError as error:
        reason = error.message[:MAX_REASON_LENGTH]
    if reason:
        _enter(ledger, replace(takeover, reason=reason), "failed")
    else:
        ledger.apply(attempt.changes)


def _lack(takeover: Takeover) -> str:
    return f"no snapshot has {first_few(takeover.lacks, 3)}" if takeover.lacks else ""


def _served_at(state: ClusterState, takeover: Takeover) -> int:
    """Return when the last of the services that clients reach got a running task, or 0."""
    times = []
    for service in exposure.entries(state, takeover.id) or owned(state, SERVICE, takeover.id):
        running = (one for one in state.tasks_of(service.id) if one.status.state is TaskState.RUNNING)
        times.append(min((task.state_since for task in running), default=0))
    return max(times, default=0)


def _remove_stack(ledger: Ledger, takeover: Takeover, admit: AdmitStep) -> None:
    """Remove the services. Raises ClusterError, also if the networks could not follow them."""
    services = tuple(one.id for one in owned(ledger.state, SERVICE, takeover.id))
    for key in services:
        ledger.apply(admit(ledger.now, ledger.state, c.RemoveService(service=key), None)[0])
    for network in owned(ledger.state, NETWORK, takeover.id):
        for other in ledger.state.services_using(NETWORK, [network.id]):
            raise FailedPrecondition(f"service {other.name} is on network {network.name}, which must go")
        if ledger.state.standalones_in(network.id):
            raise FailedPrecondition(f"a container is on network {network.name}, which must go")
    stopping = ledger.state.removed_services_with_tasks()
    earlier = (key for key in stopping if _is_of_stack(ledger.state, key, takeover.id))
    _enter(ledger, replace(takeover, services=tuple(sorted({*services, *earlier})), replaced=""), "returning")


def _is_of_stack(state: ClusterState, service_id: str, stack: str) -> bool:
    return any(one.view.container.labels.get(NAMESPACE_LABEL) == stack for one in state.tasks_of(service_id))


def _hand_back(
    now: int, state: ClusterState, command: c.HandBack, caller: Caller | None, admit: AdmitStep
) -> Admitted:
    takeover = find(state, command.stack)
    ledger = Ledger(now, state)
    if takeover.precedes_release:
        _call_off(ledger, takeover, "the take-over was called off")
    elif takeover.phase == "returning" and takeover.error and not command.with_data:
        _enter(ledger, replace(takeover, restores_data=False), "returning")
    elif takeover.can_be_handed_back:
        execution.check_idle(state, takeover.id)
        if reason := next(adoption.elsewhere(state, takeover), ""):
            node = node_name(state, takeover.node_id)
            raise FailedPrecondition(f"{reason}, and the old containers have only the files on node {node}")
        if not command.with_data and (reason := adoption.superseded(state, takeover)):
            raise FailedPrecondition(
                f"{reason}, on which the old containers would start. To leave with the present file, run "
                f"'swarmpy stack rm {takeover.id}', and then 'docker compose up -d' on the data's node"
            )
        if command.with_data and (takeover.lacks or (takeover.data and not takeover.snapshot)):
            raise FailedPrecondition(f"{_lack(takeover) or 'no snapshot was taken'}: leave out --data")
        restores_data = command.with_data and bool(takeover.data)
        _remove_stack(ledger, replace(takeover, restores_data=restores_data, stopped_at=now), admit)
        return recording.record(now, state, ledger.changes, caller), c.Result(id=takeover.id)
    return ledger.changes, c.Result(id=takeover.id)


def find(state: ClusterState, stack: str) -> Takeover:
    """Return the take-over that can be handed back, or is being. Raises ClusterError."""
    takeover = state.takeovers.get(stack)
    if takeover is None:
        raise NotFound(
            f"stack {stack} has taken over no project in the last week. To leave the cluster, run 'swarmpy "
            f"stack rm {stack}', and then 'docker compose up -d' on the node that has its volumes"
        )
    if takeover.phase == "returned":
        raise FailedPrecondition(f"project {stack} is Compose's already: see 'docker compose ps' on its node")
    return takeover


def _begin(now: int, state: ClusterState, command: c.BeginTakeover) -> Admitted:
    takeover = replace(command.takeover, since=now)
    check_idle(state, takeover.id)
    if history.service_names(state, takeover.id):
        raise FailedPrecondition(f"stack {takeover.id} was deployed meanwhile")
    return [*adoption.records(state, takeover), Put(takeover, "take-over begun")], c.Result(id=takeover.id)


def amend(_now: int, state: ClusterState, command: c.AnyCommand, admitted: Admitted) -> Admitted:
    """Keep services off the project's data, and record how a command exposes a stack on trial."""
    if not state.takeovers.rows:
        return admitted
    if isinstance(command, c.CreateService):
        check_idle(state, service_view(command.spec).labels.get(NAMESPACE_LABEL, ""))
    changes, result = admitted
    added: list[Change] = []
    for takeover in state.takeovers:
        is_unexposed = takeover.phase == "trial" and not takeover.reason
        if is_unexposed and (reason := exposure.of_changes(state, takeover.id, changes)):
            added.append(Put(replace(takeover, reason=reason), reason))
    return [*added, *changes], result


def problems(facts: Facts) -> Iterator[Problem]:
    """Yield the take-overs that are held up while the site is down, and those that left a failed release."""
    for takeover in facts.state.takeovers:
        stack = takeover.id
        if takeover.error and takeover.phase != "preparing":
            label, detail = f"Take-over held up while {takeover.phase}", takeover.error
            fix = "repair that, and it goes on by itself"
            if takeover.restores_data and takeover.phase == "returning":
                fix += f"; 'swarmpy stack hand-back {stack}' starts the old containers on the data as it is"
        elif takeover.phase == "failed" and _is_unrepaired(facts, takeover):
            label, detail = "Take-over failed", f"the data stays, because {takeover.reason}"
            fix = "deploy a fix"
            if not takeover.down:
                fix += f", or start the old containers with 'swarmpy stack hand-back {stack}'"
        else:
            continue
        yield Problem(
            kind="release",
            subject=f"take-over of {stack}",
            name=stack,
            severity="critical",
            label=label,
            detail=detail,
            fix=fix,
            link=f"stacks/{quote(stack, safe='')}",
            stack=stack,
        )


def _is_unrepaired(facts: Facts, takeover: Takeover) -> bool:
    last = history.latest(facts.state, takeover.id)
    if last is None or last.id != takeover.release_id:
        return False
    return judge(facts.now, facts.state, last).state == "failed"


COMMANDS = (
    Declaration(c.BeginTakeover, _begin, gated="take-overs", audit=ROUTINE),
    Declaration(c.AdvanceTakeover, Compound(_advance), audit=ROUTINE),
    Declaration(c.HandBack, Compound(_hand_back), gated="take-overs", audit="stack handed back"),
)
