"""When each repository is polled. Times are cluster time in ns.

A poll that finds nothing is not recorded, so the leader remembers the last one of each stack.
"""

from collections.abc import Mapping
from typing import NamedTuple

from swarmpy.features.git.plan.remotes import Listing, parse_url
from swarmpy.model.objects import Follow, FollowSettings
from swarmpy.model.specs import SECOND
from swarmpy.state.cluster_state import ClusterState

MIN_INTERVAL = 10 * SECOND
MAX_INTERVAL = FollowSettings().interval
"""The longest automatic pause between two polls. A stack whose interval nobody chose stores this value."""
HOST_INTERVAL = SECOND
"""The time between two polls of one server, for as long as MAX_INTERVAL allows."""
MAX_THROTTLED_INTERVAL = 10 * MAX_INTERVAL
REST_FACTOR = 4
"""The pause after a poll, in multiples of its duration. Polls would otherwise use up a slow leader's CPU."""
REQUEST_DELAY = 2 * SECOND
"""The least time between two polls, however many webhooks arrive."""


class Poll(NamedTuple):
    """When a poll began, when its stack's tags were last looked up, and how many in a row have failed."""

    at: int = 0
    tags_at: int = 0
    failures: int = 0
    throttled: int = 0
    """How many of those failures were for the server's rate limit."""
    took: int = 0
    """How long the repository took to list."""

    def followed_by(self, at: int, listing: Listing, *, has_tags: bool, took: int) -> Poll:
        """Return the record of the next poll."""
        failures = self.failures + 1 if listing.error else 0
        throttled = self.throttled + 1 if listing.throttled else 0
        return Poll(at, at if has_tags else self.tags_at, failures, throttled, took)


def _backoff(first: int, doublings: int, limit: int) -> int:
    return min(first << min(doublings, 10), limit)


def _automatic_interval(usual: int, last: Poll) -> int:
    """Return the time from the start of the last poll to the start of the next."""
    rest = min(REST_FACTOR * last.took, MAX_INTERVAL)
    return max(_backoff(usual, last.failures, MAX_INTERVAL), last.took + rest)


def schedule(state: ClusterState, polls: Mapping[str, Poll], began: int) -> dict[str, int]:
    """Return when each stack is polled next. The first polls since the leader `began` are spread out."""
    by_host: dict[str, list[tuple[Follow, int]]] = {}
    for follow in state.follows:
        if follow.branch and follow.repository and follow.settings:
            host = parse_url(follow.repository.url).host
            by_host.setdefault(host, []).append((follow, follow.settings.interval))
    due = {}
    for follows in by_host.values():
        usual = min(max(MIN_INTERVAL, len(follows) * HOST_INTERVAL), MAX_INTERVAL)
        limited = [poll for one, _ in follows if (poll := polls.get(one.id)) and poll.throttled]
        pause = max(
            (_backoff(MAX_INTERVAL, one.throttled - 1, MAX_THROTTLED_INTERVAL) for one in limited), default=0
        )
        for index, (follow, chosen) in enumerate(follows):
            last = polls.get(follow.id, Poll(follow.polled_at))
            interval = _automatic_interval(usual, last) if chosen == MAX_INTERVAL else chosen
            if follow.requested_at >= last.at:
                due[follow.id] = last.at + REQUEST_DELAY
            else:
                due[follow.id] = max(last.at + max(interval, pause), began + usual * index // len(follows))
    return due


def needs_tags(now: int, follow: Follow, last: Poll) -> bool:
    """Return whether a poll also asks the registries. By default they are asked only once a minute."""
    is_chosen = follow.settings is not None and follow.settings.interval != MAX_INTERVAL
    return is_chosen or follow.requested_at >= last.at or now - last.tags_at >= MAX_INTERVAL
