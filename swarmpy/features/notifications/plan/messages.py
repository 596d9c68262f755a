"""The text of notifications."""

import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from swarmpy.model import conditions
from swarmpy.model.lifecycle import UNHEALTHY, NodeState
from swarmpy.model.objects import Alert, Notification, NotificationLevel
from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.nodes import majority, services_lost_with
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

MAX_TITLE, MAX_LINE, MAX_BODY = 200, 500, 1700
"""Characters, as stored. A message is shortened further if its receiver needs that."""
_NODE_KINDS = ("node", "reboot", "node-flapping", "network-path", *conditions.LABELS)
_NOUNS = {
    **dict.fromkeys(_NODE_KINDS, "node"),
    "disk": "disk of node",
    "node-certificate": "certificate of node",
    "service": "service",
    "canary": "service",
    "update": "service",
    "errors": "service",
    "memory-kill": "service",
    "route": "route",
    "overload": "route",
    "replica": "task",
    "job": "job",
    "restore": "volume",
    "user": "user",
    "receiver": "receiver",
    "release": "stack",
    "certificate": "certificate of",
}
_NAMES = {
    "quorum/cluster": "quorum margin",
    "repair-pause/cluster": "pause of repairs",
    "root-ca/cluster": "root CA",
    "snapshot/schedule": "snapshots",
    "snapshot/verification": "verification of snapshots",
    "snapshot/retention": "removal of expired snapshots",
}
"""By key, the subjects that the problem's label names already."""
_OBJECTS = {
    **dict.fromkeys((*_NODE_KINDS, "node-certificate", "disk"), "node"),
    **dict.fromkeys(("service", "job"), "service"),
    "receiver": "receiver",
    "user": "user",
}
"""The kind of object whose ID is the subject."""
_ACTIVE = re.compile(r"@|<(?=\S)|\](?=[(:])")
"""What begins a mention, a tag or a link's target in chat services, even in text that is sent as plain."""
_ZERO_WIDTH_SPACE = "\u200b"


def plain(text: str, limit: int = MAX_LINE) -> str:
    """Return the text as one line that cannot mention anybody or hide a link."""
    line = "".join(char if char.isprintable() else " " for char in text[: limit + 1])
    line = _ACTIVE.sub(rf"\g<0>{_ZERO_WIDTH_SPACE}", line)
    return line if len(line) <= limit else line[: limit - 1] + "…"


def subject(problem: Problem) -> str:
    """Name what a problem is about, such as "node w1"."""
    name = _NAMES.get(problem.key) or f"{_NOUNS.get(problem.kind, '')} {problem.name}".strip()
    return name[:MAX_TITLE]


def alarm(facts: Facts, begun: Sequence[tuple[Problem, Sequence[Problem]]]) -> Notification:
    """Report new problems, each with those that it has caused. Routes that nothing serves come first."""
    everything = [item for first, rest in begun for item in (first, *rest)]
    outages = {item.outage.replace("n", "N", 1): item.fix for item in everything if item.outage}
    lines = [f"{outage}: {fix}." for outage, fix in outages.items()]
    for problem, effects in begun:
        lines.append(_describe(problem))
        if problem.kind == "node":
            node = facts.state.nodes[problem.subject]
            if node.status.state == NodeState.DOWN:
                names = {service.name for service in services_lost_with(facts.state, node)}
                if names:
                    lines.append(f"Services that had tasks or data there: {listed(names)}.")
        if not problem.outage:
            lines.append(f"Fix: {problem.fix}.")
        lines += [f"As a result: {_describe(effect)}" for effect in effects]
    is_critical = bool(outages) or any(item.severity == "critical" for item in everything)
    title = _headline(begun[0][0]) + _and_more(len(begun) - 1)
    title = f"{next(iter(outages))} ({title})" if outages else title
    return _message(facts.wall, facts.state, "failure" if is_critical else "warning", title, lines)


def recovery(facts: Facts, ended: Sequence[Alert], remaining: Sequence[Problem]) -> Notification:
    """Report that problems have ended, and which of their effects have not."""
    ordered = sorted(ended, key=lambda alert: (bool(alert.cause), not alert.critical, alert.name))
    headlines = [f"{_outcome(facts, alert)}: {alert.name}" for alert in ordered]
    lines = [
        f"{headline}, reported {_duration(facts.now - alert.since)} ago."
        for headline, alert in zip(headlines, ordered, strict=True)
    ]
    lines += [f"Not over: {_describe(problem)}" for problem in remaining]
    title = headlines[0] + _and_more(sum(not alert.cause for alert in ordered[1:]))
    return _message(facts.wall, facts.state, "success", title, lines)


def lost_quorum(wall: int, state: ClusterState, reached: Iterable[str], members: int) -> Notification:
    """Report that the managers with the node IDs `reached` find no leader."""
    names = [state.nodes[key].hostname if key in state.nodes else key for key in reached]
    lines = [
        f"No leader: {len(names)} of {members} managers answer ({listed(names)}), "
        f"and {majority(members)} must work. Tasks keep running, but nothing is replaced or deployed.",
        "If the other managers are running, they may have a leader and only be cut off from these."
        if len(names) < majority(members)
        else "Run 'swarmpy doctor' on each to see why it takes no part.",
        "Fix: bring managers back. If they are gone for good, run 'swarmpy init --force-new-cluster'.",
    ]
    return _message(wall, state, "failure", "Quorum lost", lines)


def trial(wall: int, state: ClusterState, receiver: str, sender: str) -> Notification:
    """Return the message of `swarmpy notify test`."""
    return _message(wall, state, "info", "Test", [f"The receiver {receiver} works. Sent by node {sender}."])


def substitute(refused: Notification) -> Notification:
    """Return a message that fits an SMS, and has no name or error that a receiver could object to."""
    title = "Recovery" if refused.level == "success" else "Problem"
    origin = refused.body.rpartition("\n")[2]
    body = f"The full message was refused. Run swarmpy doctor --cluster.\n{origin}"
    return Notification(title=title, body=body, level=refused.level)


def _headline(problem: Problem) -> str:
    return problem.label if problem.key in _NAMES else f"{problem.label}: {subject(problem)}"


def _describe(problem: Problem) -> str:
    """Leave out a health check's output, which may contain anything."""
    detail = "".join(problem.detail.partition(UNHEALTHY)[:2])
    return _headline(problem) + (f" ({detail})." if detail else ".")


def _outcome(facts: Facts, alert: Alert) -> str:
    """Say how a problem has ended. It may only have lost its subject."""
    state, (kind, _, key) = facts.state, alert.key.partition("/")
    if kind in _OBJECTS and state.object(_OBJECTS[kind], key) is None:
        return "Removed"
    if kind == "user" and 0 < state.users[key].expires_at <= facts.wall:
        return "Expired"
    if kind == "snapshot" and state.cluster and state.cluster.snapshots is None:
        return "Turned off"
    if kind == "certificate" and not any(
        route.host == key for item in state.services for route in item.view.routes
    ):
        return "Removed"
    return "No longer waiting" if kind == "restore" else "Recovered"  # it may have been cancelled


def _and_more(count: int) -> str:
    return f", and {count} more" if count else ""


def _duration(nanoseconds: int) -> str:
    minutes = max(1, round(nanoseconds / SECOND / 60))
    return f"{minutes // 60} h {minutes % 60} min" if minutes >= 60 else f"{minutes} min"


def _message(
    wall: int, state: ClusterState, level: NotificationLevel, title: str, lines: Sequence[str]
) -> Notification:
    kept: list[str] = []
    for line in map(plain, lines):
        if sum(map(len, kept)) + len(line) > MAX_BODY:
            kept.append("See 'swarmpy doctor --cluster' for the rest.")
            break
        kept.append(line)
    when = datetime.fromtimestamp(wall // SECOND, UTC)
    kept.append(
        f"swarmpy cluster {state.cluster.id[:12] if state.cluster else ''}, {when:%Y-%m-%d %H:%M:%S} UTC"
    )
    return Notification(title=plain(title, MAX_TITLE), body="\n".join(kept), level=level)
