"""What is wrong with a routed service, going by its requests. Times are cluster time in ns."""

from typing import Literal

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object

EjectionCause = Literal["error", "unavailable", "busy", "requests"]
"""Why a task is ejected. `error`: its probe gets a server error. `unavailable`: the probe gets no answer,
502, 503 or 504. `busy`: the same, while it has requests in progress. `requests`: only visitors get errors.
"""


class Ejection(StrictStruct, frozen=True, kw_only=True):
    """A task that proxies send no requests to, because it fails while its siblings work."""

    task: str
    since: int
    cause: EjectionCause
    cause_since: int
    evidence: str
    kept_because: str = ""
    """Why it will not be replaced."""


class RouteFailure(StrictStruct, frozen=True, kw_only=True):
    """A route whose requests keep failing."""

    route: str
    since: int
    evidence: str
    cause: Literal["", "visitors", "slowness", "limit"] = ""
    """There are too many visitors; the site has slowed down or stopped; or `max-requests` turns them away."""
    max_requests: int = 0
    """The limit that would end an overload, or 0 if none would help."""
    probed: bool = False
    """Whether the readiness probe has failed for a minute or after a change, and so must pass to end it."""


class Replacement(StrictStruct, frozen=True, kw_only=True):
    """The decision to replace an ejected task."""

    task: str
    slot: str
    spec_version: int
    at: int


class RouteHealth(Object, frozen=True, kw_only=True, tag="route-health"):
    """Has the ID of its service, and exists only while it holds something. It is no part of the service,
    whose version clients must know to update it.
    """

    ejections: tuple[Ejection, ...] = ()
    failures: tuple[RouteFailure, ...] = ()
    replacements: tuple[Replacement, ...] = ()
    """The latest ones, oldest first."""
