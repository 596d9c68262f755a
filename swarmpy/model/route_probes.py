"""The readiness probe of a routed task: what it asks, what the task answers, and which answer is enough."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from swarmpy.model.syntax.durations import parse_duration

if TYPE_CHECKING:
    from swarmpy.model.labels.routes import Route

WAIT_LABEL = "io.swarmpy.listen-wait"

OPTIONAL, ANSWER, PREFER_PASS, PASS = "", "answer", "prefer-pass", "pass"
"""What a starting task must do for a route. OPTIONAL requires nothing, but the task still gets time to
answer. ANSWER and PREFER_PASS require an answer with any status, and PREFER_PASS also gives the task time to
pass. PASS requires the probe to pass.
"""
SUCCEED = "succeed"
"""The task must answer its health path with 2xx or 3xx."""
AS_BEFORE = "as-before"
"""Like PREFER_PASS, but also for a health path, because the old tasks answer with a server error too."""
GRPC_HEALTH_PATH = "/grpc.health.v1.Health/Check"
LOOP = 508
"""The status that stands for a redirect to the very URL that the visitor has asked for."""
LOOP_CURE = (
    "it redirects to HTTPS, which visitors already use: let it serve plain HTTP, as Caddy does for the site "
    "address :80, or give the route port=443,protocol=https"
)


def describe(status: int) -> str:
    """Return what a probe has got, as in "got status 500"."""
    if status == LOOP:
        return "got a redirect to the same URL"
    return f"got status {status}" if status else "got no answer"


def passes(status: int, demand: str = PASS) -> bool:
    """Return whether an answer with this HTTP status passes the probe. 0 stands for no answer."""
    return 0 < status < (400 if demand == SUCCEED else 500)


def probe_path(route: Route) -> str:
    """Return the path that the route's probe asks a task for."""
    return route.health or ("/" if route.strip_path else route.path)


def is_turned_off(labels: Mapping[str, str]) -> bool:
    """Return whether a service's labels allow no time for the probe, so that none is sent."""
    try:
        return parse_duration(labels.get(WAIT_LABEL, "")) == 0
    except ValueError:
        return False


@dataclass(frozen=True, slots=True)
class Probe:
    """A request like those that the proxy sends to a task for a route."""

    route: str
    """The route's HOST[/PATH]."""
    address: str
    port: int
    protocol: str
    host: str
    path: str
    headers: tuple[tuple[str, str], ...] = ()
    passive: bool = False
    """Whether to send nothing, and only look for an unreachable listener."""

    @property
    def is_grpc_check(self) -> bool:
        """Whether it calls gRPC's health service instead of sending a GET."""
        return self.protocol == "h2c" and self.path == GRPC_HEALTH_PATH

    def __str__(self) -> str:
        request = "the gRPC health check" if self.is_grpc_check else f"GET {self.host}{self.path}"
        return f"{request} on port {self.port}"


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of one probe: an HTTP status, or else why there is none."""

    status: int = 0
    error: str = ""
    unreachable_listener: str = ""
    """An address on which the port is open, if the proxies can reach none of them."""


NO_ANSWER = Answer()
NOT_ASKED = Answer(error="no request was sent")
"""The result of a passive probe that found nothing wrong."""
