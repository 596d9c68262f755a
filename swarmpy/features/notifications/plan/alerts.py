"""Compares the current problems with what a receiver has been told, and decides what to tell it next."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from swarmpy.features.notifications.plan import messages
from swarmpy.features.notifications.plan.timers import Timers
from swarmpy.model.commands import RecordAlerts
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Alert, Receiver
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.nodes import without_planned

MAX_ALERTS = 1000
"""Open alerts for each receiver, which bounds the object's size. Further problems wait for room."""


def plan(
    facts: Facts, problems: Sequence[Problem], timers: Timers, receiver: Receiver
) -> RecordAlerts | None:
    """Return the command that queues the messages that are due, or None. `problems` are worst first."""
    current = {problem.key: problem for problem in problems}
    alerts = {alert.key: alert for alert in receiver.alerts}
    ended, remaining = _close(alerts, current, timers)
    others = [problem for problem in problems if problem.subject != receiver.id]  # not its own failure
    begun = _open(facts, alerts, without_planned(facts, others), timers, receiver.created_at)
    ordered = tuple(alerts[key] for key in sorted(alerts))
    if ordered == receiver.alerts:
        return None
    queued = [messages.recovery(facts, ended, remaining)] if ended else []
    if begun:
        queued.append(messages.alarm(facts, begun))
    return RecordAlerts(id=receiver.id, version=receiver.version, alerts=ordered, messages=tuple(queued))


def _close(
    alerts: dict[str, Alert], current: Mapping[str, Problem], timers: Timers
) -> tuple[list[Alert], list[Problem]]:
    """Remove the alerts that have ended. Return those to report, and effects that outlast their cause."""
    over = {key for key in alerts if key not in current and timers.has_ended(key)}
    ended = []
    remaining = []
    for key, alert in list(alerts.items()):
        if alert.cause in over and key in current:
            alerts[key] = replace(alert, cause="")
            remaining.append(current[key])
        elif alert.cause in over or (key in over and (not alert.cause or alert.cause in current)):
            del alerts[key]
            if not alert.one_off:
                ended.append(alert)
    return ended, remaining


def _open(
    facts: Facts, alerts: dict[str, Alert], problems: Sequence[Problem], timers: Timers, since: int
) -> list[tuple[Problem, list[Problem]]]:
    """Add the alerts that are due. Return each new problem with those that it has caused."""
    news = [problem for problem in problems if _is_news(problem, alerts, since)]
    lost = {
        problem.subject: list[Problem]()
        for problem in news
        if problem.kind == "node" and facts.state.nodes[problem.subject].status.state != NodeState.READY
    }
    for problem in news:
        if problem.node_id in lost:
            lost[problem.node_id].append(problem)
    begun = []
    for problem in news:
        if problem.node_id in lost or not (problem.occurred_at or timers.has_lasted(problem)):
            continue
        if len(alerts) >= MAX_ALERTS and problem.kind != "node":
            continue
        effects = lost.get(problem.subject, []) if problem.kind == "node" else []
        alerts[problem.key] = _alert(facts.now, problem, alerts)
        for effect in effects[: max(0, MAX_ALERTS - len(alerts))]:
            alerts[effect.key] = replace(_alert(facts.now, effect, alerts), cause=problem.key)
        begun.append((problem, effects))
    return begun


def _is_news(problem: Problem, alerts: Mapping[str, Alert], since: int) -> bool:
    """Return whether a receiver added at `since` has not heard of it, or not that it is critical."""
    if (alert := alerts.get(problem.key)) is not None:
        return problem.severity == "critical" and not alert.critical
    return not 0 < problem.occurred_at < since


def _alert(now: int, problem: Problem, alerts: Mapping[str, Alert]) -> Alert:
    earlier = alerts.get(problem.key)
    return Alert(
        key=problem.key,
        name=messages.subject(problem),
        critical=problem.severity == "critical",
        since=earlier.since if earlier else now,
        one_off=bool(problem.occurred_at),
    )
