"""Data without a recent snapshot: a problem if it should have one, and otherwise a risk."""

import glob
import shlex
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter

from swarmpy.features.snapshots.plan.problems import MAX_DETAIL_LENGTH
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.model.objects import SnapshotSettings
from swarmpy.plan.access.snapshots import is_redacted
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.scheduler.explain import format_bytes
from swarmpy.plan.volumes import uses
from swarmpy.plan.volumes.mounts import node_name, record_of
from swarmpy.plan.volumes.saved import short_time
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.snapshots.plan.exclusion import excluded_names, recorded_data
lazy from swarmpy.features.snapshots.plan.status import Protection, protections

RETRY_TIME = 5 * MINUTE
"""The time allowed for repeating a snapshot, once there is room for it or its node is back."""
MAX_FIXES = 3
_FAILED = "the last attempt failed"
_CREATE = "run 'swarmpy snapshot create'"
_OWN_TOOLS = (
    "back it up with the tools of that storage, and name it in 'swarmpy snapshot configure --exclude'"
)


def unprotected_volumes(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each volume that should have a recent snapshot, and has none."""
    state = facts.state
    if (settings := settings_of(state)) is None or settings.suspended:
        return
    if not (state.volumes or state.bind_sources or state.snapshots):
        return
    for (name, node_id), protection in protections(facts.wall, state).items():
        if not _is_problem(facts, protection) or (is_redacted(settings) and not protection.error):
            continue  # a deployer's view has no schedule to judge the age by
        taken_at = protection.entry.taken_at
        last = f"the last is from {short_time(taken_at)}" if taken_at else "it has none"
        reason = f"; the latest attempt failed: {protection.error}" if protection.error else ""
        yield Problem(
            kind="volume-snapshot",
            subject=f"{node_id}/{name}",
            name=name,
            severity="warning",
            label="No recent snapshot",
            detail=f"on node {node_name(state, node_id)}, {last}{reason}"[:MAX_DETAIL_LENGTH],
            fix=_cure(settings, name, protection),
            link="volumes",
            stack=_stack_of(state, name, node_id),
            node_id=node_id,
            delay=RETRY_TIME,
        )


def _cure(settings: SnapshotSettings, name: str, protection: Protection) -> str:
    if is_redacted(settings):
        return "ask an admin, whose 'swarmpy status' shows the cause and the cure"
    cure = f"remove the cause, and {_CREATE}" if protection.error else _CREATE
    exclusion = shlex.quote(",".join((*settings.exclude, glob.escape(name))))  # the flag replaces the list
    return f"{cure}. If it needs no snapshots, run: swarmpy snapshot configure --exclude {exclusion}"


def _is_problem(facts: Facts, protection: Protection) -> bool:
    """Return whether a volume's missing snapshot is reported as a problem.

    It is not while the node is down, which is a problem of its own. A node that has just returned first gets
    time to take a snapshot.
    """
    entry = protection.entry
    node = facts.state.nodes.get(entry.node_id)
    if not protection.is_stale or entry.empty or entry.left_out or node is None or not is_reachable(node):
        return False
    has_returned = entry.taken_at < node.status.since and node.created_at < node.status.since - RETRY_TIME
    return not (has_returned and facts.now < node.status.since + RETRY_TIME)


def _stack_of(state: ClusterState, name: str, node_id: str) -> str:
    """Return the stack whose services use the data, if that is only one."""
    if (record := record_of(state, name, node_id)) is None:
        return ""
    services = (state.service_named(user.service) for user in record.users)
    stacks = {stack_of(service) for service in services if service}
    return stacks.pop() if len(stacks) == 1 else ""


def unsaved_volumes(facts: Facts) -> Iterator[Problem]:
    """Yield one risk for each reason for which data has no recent snapshot, unless that is a problem."""
    state = facts.state
    found: list[tuple[str, str, str, int]] = []
    if (settings := settings_of(state)) is None:
        used = {item.name for item in recorded_data(state)}
        fix = "run 'swarmpy snapshot configure --repo built-in'"
        found += [("snapshots are turned off", fix, name, 0) for name in used - excluded_names(state, used)]
    else:
        for (name, _), protection in protections(facts.wall, state).items():
            is_problem = not settings.suspended and _is_problem(facts, protection)
            if not is_problem and (cause := _cause(settings, protection)):
                found.append((*cause, name, protection.entry.size))
        mounts = (use.mount for own in uses.of_services(state, state.services).values() for use in own)
        remote = {one.source for one in mounts if one.kind == "remote" and one.holds_data and one.source}
        remote -= excluded_names(state, remote, settings.exclude)
        found += [("network storage and plugins are left out", _OWN_TOOLS, name, 0) for name in remote]
    for reason, group in groupby(sorted(found), key=itemgetter(0)):
        _, fixes, names, sizes = zip(*group, strict=True)
        label = "Failed snapshot" if reason == _FAILED else "No recent snapshot"
        yield Problem(
            kind="volume-snapshot",
            subject=reason,
            name=listed(set(names)),
            severity="warning",
            label=label + (f" of {format_bytes(sum(sizes))}" if sum(sizes) else ""),
            detail=f"{reason}, so data would be lost with its disk",
            fix="; ".join(list(dict.fromkeys(fixes))[:MAX_FIXES]),
            link="volumes",
        )


def _cause(settings: SnapshotSettings, protection: Protection) -> tuple[str, str] | None:
    """Return why a volume has no recent snapshot, and the remedy.

    None if it has a recent one, or soon will.
    """
    entry = protection.entry
    if entry.left_out and entry.error:
        return "snapshots do not read it", entry.error
    if protection.health == "failed":
        return _FAILED, protection.error
    if protection.health == "overdue":
        return "one is overdue", _CREATE
    if protection.health == "pending" and not settings.schedule:
        return "none was taken yet", _CREATE
    return None
