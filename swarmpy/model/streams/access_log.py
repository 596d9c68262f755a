"""The stream kind that reads the access log of a node's proxy.

The manager sends an `AccessLogRequest` as the stream's parameters and gets `AccessLogReply` messages: the
existing entries, a reply with `live`, and with `follow` the later entries.
"""

from dataclasses import dataclass

import msgspec

from swarmpy.model.calls import NodeCall

NO_ROUTE = "no route matches the host and path"
NO_TASK = "no task accepted the connection"
CLIENT_LEFT = "the client left"
HELD_TOO_LONG = "no task became ready within the route's hold-timeout"


@dataclass(frozen=True, slots=True)
class AccessEntry:
    """A finished request. `host`, `method` and `path` are the client's text; the query is not logged."""

    at: int
    """When the request began, in ns since the epoch."""
    client: str
    method: str
    host: str
    path: str
    status: int
    """-1 if the client left before a response."""
    size: int
    """Bytes sent to the client."""
    duration_ms: int
    service: str = ""
    """The service's name, or "" if no route matched."""
    task_id: str = ""
    """Empty if the proxy answered."""
    reason: str = ""
    """Why the proxy refused the request, or why it failed."""
    request_id: str = ""
    referrer: str = ""
    user_agent: str = ""
    """The client's text too, cut to length and in printable ASCII. The referrer has no query."""

    @property
    def ended_at(self) -> int:
        """When the request ended, in ns since the epoch."""
        return self.at + self.duration_ms * 1_000_000

    @property
    def is_abandoned(self) -> bool:
        """Whether the client left before a response. HAProxy logs most such requests as 400."""
        return self.status in (-1, 400) and self.reason == CLIENT_LEFT


class Selector(msgspec.Struct, frozen=True):
    """Selects the requests to a service, or to one of its routes. The service is given by name."""

    service: str
    host: str = ""
    path: str = "/"

    def matches(self, entry: AccessEntry) -> bool:
        """Return whether the entry is selected."""
        hosts = ("", "*", entry.host, f"*.{entry.host.partition('.')[2]}")
        under_path = self.path == "/" or f"{entry.path}/".startswith(f"{self.path}/")
        return entry.service == self.service and self.host in hosts and under_path


class AccessLogRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request for a node's access log.

    Without `selectors`, all requests are selected, including those that matched no route.
    """

    selectors: tuple[Selector, ...] = ()
    since: int = 0
    """Leaves out the existing entries that began before this time, in ns since the epoch."""
    follow: bool = False
    min_duration_ms: int = 0

    def selects(self, entry: AccessEntry) -> bool:
        """Return whether the entry is wanted, whatever its time."""
        is_routed = not self.selectors or any(one.matches(entry) for one in self.selectors)
        return is_routed and entry.duration_ms >= self.min_duration_ms


class AccessLogReply(msgspec.Struct, frozen=True, kw_only=True):
    """A batch of entries. `live` marks the end of the existing ones."""

    entries: tuple[AccessEntry, ...] = ()
    live: bool = False


READ = NodeCall("routes.log", AccessLogRequest, AccessLogReply, timeout=None)
