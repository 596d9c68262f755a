"""HTTP readiness for routed tasks.

Many servers open their port before they can serve. A routed task therefore stays in STARTING until it answers
a probe for each route. The leader says which answer is enough (see `http_routes.expectations`), going by what
earlier tasks answered, so a running task is probed at a slowing rate until it has passed once.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Protocol

from swarmpy.model.limits import MAX_PROBES
from swarmpy.model.messages import AssignedTask
from swarmpy.model.route_probes import (
    ANSWER,
    AS_BEFORE,
    LOOP,
    LOOP_CURE,
    NO_ANSWER,
    NOT_ASKED,
    OPTIONAL,
    PASS,
    PREFER_PASS,
    SUCCEED,
    Answer,
    Probe,
    describe,
    passes,
    probe_path,
)
from swarmpy.plan.agent.tasks import readiness

if TYPE_CHECKING:
    from swarmpy.model.labels.routes import Route

ERROR_WAIT = 10.0
"""Seconds for which a task that should pass may answer with a server error. It is short, because the proxy
may be holding requests meanwhile.
"""
NOT_READY = frozenset({502, 503, 504})
"""The HTTP statuses of a server that is warming up or waits for its own backend.

A task may answer with these for longer than with other errors.
"""
PREFERRED_NOT_READY_WAIT = 60.0
"""Seconds to wait on a `NOT_READY` status if the task will get traffic anyway."""
UNREACHABLE_WAIT = 5.0
"""Seconds for which a task may listen only on addresses that the proxies cannot reach."""

Statuses = tuple[tuple[str, int], ...]
"""`TaskStatus.answers`."""


@dataclass(frozen=True, slots=True)
class Observation:
    """What a container has answered to the probes for one route."""

    answer: Answer = NO_ANSWER
    """The latest result."""
    elapsed: float = 0.0
    """Seconds since the first probe."""
    unchanged: float = 0.0
    """Seconds for which the status has been the same."""


@dataclass(frozen=True, slots=True)
class AwaitAnswer:
    """Repeat `probe` until it passes. Plan again when the answer changes, and after `timeout` seconds.

    `timeout` is None for a task that is running already. `pid` identifies the network namespace.
    """

    key: str
    container_id: str
    pid: int
    probe: Probe
    timeout: float | None = None
    demand: str = PASS


@dataclass(frozen=True, slots=True)
class Verdict:
    """Whether a starting task answers well enough. With no waits and no error, it is ready."""

    waits: tuple[AwaitAnswer, ...] = ()
    error: str = ""
    note: str = ""
    """What it is waiting for, or a warning about a task that is ready."""
    overdue: AwaitAnswer | None = None
    """The probe that caused `error`, if the task gave no answer to it or answered with a `NOT_READY`
    status.
    """


class ProbedContainer(readiness.StartedContainer, Protocol):
    """A container with a live process. Implemented by `model.Container`."""

    @property
    def answers(self) -> Mapping[str, Observation]:
        """What the container has answered to the probes, by route."""


def judge(assigned: AssignedTask, one: ProbedContainer) -> Verdict:
    """Return the verdict on a starting task that listens."""
    waits: list[AwaitAnswer] = []
    waiting = warning = ""
    for route, probe in _probes(assigned, one):
        seen = one.answers.get(probe.route, Observation())
        if probe.passive or seen.answer.unreachable_listener:
            remaining = UNREACHABLE_WAIT - seen.elapsed
            if seen.answer != NOT_ASKED and remaining > readiness.CLOCK_TOLERANCE:
                waits.append(AwaitAnswer(assigned.id, one.id, one.pid, probe, remaining))
            elif seen.answer.unreachable_listener:
                return Verdict(error=_describe_unreachable(probe, seen.answer))
            continue
        demand = dict(assigned.expected_answers).get(probe.route, OPTIONAL)
        if demand == AS_BEFORE:
            demand = PREFER_PASS
        elif route.health and demand != SUCCEED:
            demand = PASS
        status = seen.answer.status
        if passes(status, demand) or (status and demand in (OPTIONAL, ANSWER)):
            continue
        timeout = _timeout(assigned, demand, status)
        remaining = min(
            timeout - (seen.unchanged if status else seen.elapsed), _limit(assigned) - seen.elapsed
        )
        outcome = describe_answer(probe, seen.answer)
        wait = AwaitAnswer(assigned.id, one.id, one.pid, probe, remaining, demand)
        if remaining > readiness.CLOCK_TOLERANCE:
            waits.append(wait)
            waiting = waiting or outcome
        elif demand in (PASS, SUCCEED) or (not status and demand != OPTIONAL):
            error = f"{outcome} for {timeout:g} s{_advice(route, status)}"
            is_starting = not status or status in NOT_READY
            return Verdict(error=error, note=outcome, overdue=wait if is_starting else None)
        else:
            warning = warning or f"{outcome} for {timeout:g} s"
    return Verdict(tuple(waits), note=waiting or warning)


def follow_up(assigned: AssignedTask, one: ProbedContainer, recorded: Statuses) -> list[AwaitAnswer]:
    """Return the probes that a running task has yet to pass. `recorded` is from its status.

    A task with a health check gets its first request here. Only a probe that has passed can show later that
    the site is broken.
    """
    statuses = dict(recorded)
    return [
        AwaitAnswer(assigned.id, one.id, one.pid, replace(probe, passive=False))
        for _, probe in _probes(assigned, one)
        if not passes(statuses.get(probe.route, 0))
    ]


def merge(recorded: Statuses, seen: Mapping[str, Observation]) -> Statuses:
    """Return the lowest status that the task has given for each route, latest routes last."""
    best = dict(recorded)
    for route, observation in seen.items():
        if status := observation.answer.status:
            best[route] = min(status, best.get(route, status))
    return tuple(best.items())[-MAX_PROBES:]


def _probes(assigned: AssignedTask, one: ProbedContainer) -> list[tuple[Route, Probe]]:
    """Return a probe for each port and path. A health check makes it passive, unless `health` is set."""
    routes = readiness.served_routes(assigned)
    if not routes or not (address := _ingress_address(assigned)) or not one.pid or one.sockets.unreadable:
        return []
    if not readiness.wait_timeout(assigned.service_labels, routed=True):
        return []
    distinct: dict[tuple[int, str], tuple[Route, Probe]] = {}
    for route in sorted(routes, key=lambda item: not item.health):
        if (probe := _probe(route, address, one)).port:
            distinct.setdefault((probe.port, probe.path), (route, probe))
    return list(distinct.values())[:MAX_PROBES]


def _ingress_address(assigned: AssignedTask) -> str:
    """Return the address that the proxies connect to: that on the task's last network."""
    return assigned.networks[-1].addresses[0].partition("/")[0] if assigned.networks else ""


def _probe(route: Route, address: str, one: ProbedContainer) -> Probe:
    exposed = one.exposed_ports
    port = route.port or (exposed[0] if len(exposed) == 1 else 0)
    return route_probe(route, address, port, passive=bool(one.health) and not route.health)


def route_probe(route: Route, address: str, port: int, *, passive: bool = False) -> Probe:
    """Return the route's readiness request to the task at this address."""
    host = "localhost" if route.host == "*" else route.host.replace("*", "probe")
    return Probe(
        route=route.address,
        address=address,
        port=port,
        protocol=route.protocol,
        host=host,
        path=probe_path(route),
        headers=tuple(_headers(route, host, address)),
        passive=passive,
    )


def _headers(route: Route, host: str, address: str) -> Iterator[tuple[str, str]]:
    """Yield the proxy's headers. Without them, an application may only redirect to HTTPS."""
    yield "user-agent", "swarmpy-readiness"
    yield "accept", "*/*"
    yield "x-forwarded-for", address
    yield "x-forwarded-host", host
    yield "x-forwarded-proto", "http" if route.tls == "off" else "https"
    if route.strip_path and route.path != "/":
        yield "x-forwarded-prefix", route.path


def _limit(assigned: AssignedTask) -> float:
    """Return the longest wait for an answer, in seconds.

    The label `listen-wait` can raise it but not lower it, because the label was set for the wait on ports.
    """
    return max(readiness.ROUTE_WAIT, readiness.wait_timeout(assigned.service_labels, routed=True))


def _timeout(assigned: AssignedTask, demand: str, status: int) -> float:
    """Return for how many seconds a task may answer with `status`, which is 0 for no answer."""
    if status in NOT_READY and demand == PREFER_PASS:
        return PREFERRED_NOT_READY_WAIT
    if not status or status in NOT_READY:
        return _limit(assigned)
    if demand not in (PASS, SUCCEED):
        return ERROR_WAIT
    raised = readiness.parse_wait(assigned.service_labels.get(readiness.LABEL, ""))
    return max(ERROR_WAIT, raised or 0)


def describe_answer(probe: Probe, answer: Answer) -> str:
    """Return, for example, "GET shop.test/ on port 80 got status 500"."""
    if answer.status:
        return f"{probe} {describe(answer.status)}"
    return f"{probe} got no answer" + (f" ({answer.error})" if answer.error else "")


def _describe_unreachable(probe: Probe, answer: Answer) -> str:
    return (
        f"the task listens on port {probe.port} only at {answer.unreachable_listener}, which its route "
        "cannot reach: make it listen on 0.0.0.0; if it listens on its hostname, as Next.js does, set the "
        "environment variable HOSTNAME=0.0.0.0"
    )


def _advice(route: Route, status: int) -> str:
    if status == LOOP:
        return f"; {LOOP_CURE}"
    longer = f"if it needs longer to start, raise the label {readiness.LABEL}"
    if route.health and not passes(status):
        return f": see its logs; {longer}"
    cause = ", unlike with the previous version" if status else ""
    return f"{cause}: see its logs; {longer}, or name another path with the route option health=/PATH"
