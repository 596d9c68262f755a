"""Which routes hold their requests for the gaps behind them. Times are on the event loop's clock."""

from collections.abc import Iterable, Sequence, Set
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from swarmpy.model.messages import RouteGap

if TYPE_CHECKING:
    from swarmpy.model.routes import Backend, ProxyConfig


class Gap(NamedTuple):
    """A `RouteGap` with the time at which it began."""

    task_id: str
    routed: tuple[str, ...]
    since: float


def follow_gaps(now: float, known: Iterable[Gap], sent: Iterable[RouteGap]) -> tuple[Gap, ...]:
    """Return the gaps that the leader has sent. A known one keeps its start, which a new leader lacks."""
    starts = {gap.task_id: gap.since for gap in known}
    return tuple(Gap(gap.task_id, gap.routed, starts.get(gap.task_id, now - gap.age)) for gap in sent)


def with_holds(now: float, config: ProxyConfig, gaps: Sequence[Gap]) -> ProxyConfig:
    """Return `config` with each route held for its `hold_timeout` from the start of its latest gap."""

    def held(backend: Backend) -> Backend:
        ends = (gap.since + backend.route.hold_timeout for gap in gaps if backend.service in gap.routed)
        until = max(ends, default=now)
        return replace(backend, held_until=until) if until > now and backend.route.needs_tasks else backend

    return replace(config, backends=tuple(map(held, config.backends))) if gaps else config


def awaited_tasks(now: float, config: ProxyConfig, gaps: Sequence[Gap], busy_pools: Set[str]) -> set[str]:
    """Return the IDs of the gaps' tasks that a request in progress may still need.

    Requests get at most half of their route's `hold_timeout`, so that the rest is left for the replacement.
    """
    return {
        gap.task_id
        for backend in config.backends
        if not busy_pools.isdisjoint(backend.pools)
        for gap in gaps
        if backend.service in gap.routed and now < gap.since + backend.route.hold_timeout / 2
    }
