"""When a built commit may start its release, and what it waits for until then."""

from swarmpy.features.stacks.plan.releases import progress
from swarmpy.model.objects import Release
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.plan.problem_types import MINUTE
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState

RELEASE_WAIT = 10 * MINUTE
"""How long a running release may delay the next, which would stop its jobs and rule out its rollback."""


def for_release(now: int, state: ClusterState, stack: str) -> str:
    """Return why the stack's next release must wait, or "" if it may start.

    Only a person can tell a hung migration from a slow one, so the text has the command that ends it.
    """
    last = history.latest(state, stack)
    if last is None or last.state != "running":
        return ""
    if last.steps:
        return f"release {last.number} is still being applied"
    if now - last.created_at > RELEASE_WAIT:
        return ""
    limit = f"this commit replaces it once it is {RELEASE_WAIT // MINUTE} minutes old"
    if jobs := progress.running_jobs(state, last):
        return (
            f"release {last.number} still runs the job {jobs[0]}, and {limit}. If 'swarmpy service logs "
            f"{jobs[0]}' shows that it hangs, 'swarmpy service rm {jobs[0]}' lets this commit go ahead now"
        )
    if progress.awaited_workers(now, state, last):
        return ""
    can_roll_back = last.atomic and history.last_successful(state, stack, last.number) is not None
    if not can_roll_back and not last.restores:
        return ""
    return f"release {last.number} has not ended ({unfinished(now, state, last)}), and {limit}"


def unfinished(now: int, state: ClusterState, release: Release) -> str:
    """Name the services that a running release waits for, each with its progress."""
    verdicts = release_outcome.judge_services(now, state, release)
    waiting = (name for name, verdict in verdicts.items() if verdict.state != "succeeded")
    return ", ".join(f"{name}: {progress.describe(state, name, verdicts[name])}" for name in waiting)
