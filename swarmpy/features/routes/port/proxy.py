"""Interface to the node's HTTP proxy, a process in the ingress namespace that outlives the daemon."""

from collections.abc import AsyncGenerator, Collection, Mapping, Set
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from swarmpy.model.route_probes import Answer, Probe
    from swarmpy.model.routes import ProxyConfig
    from swarmpy.model.streams.access_log import AccessEntry
    from swarmpy.model.streams.traffic import PoolTraffic, TaskTraffic, Versions


class ProxyError(Exception):
    """The proxy cannot be started, configured or queried. The message is user-facing."""


class ProxyHost(Protocol):
    """Gives access to the proxy, so that a node without routes loads none of its code."""

    def in_use(self) -> bool:
        """Return whether an earlier run of the daemon may have left a proxy."""

    def open(self) -> Proxy:
        """Return the proxy. This starts nothing."""


class Proxy(Protocol):
    """A level-triggered HTTP proxy. All methods raise ProxyError."""

    async def apply(self, namespace: str, config: ProxyConfig) -> Mapping[str, str]:
        """Serve `config` in the network namespace at this path, without failing a request.

        This starts, adopts or restarts the process as needed, and is cheap if nothing has changed. On return,
        no new request goes to a server that `config` lacks. A route without a server holds its requests for
        `hold_timeout`, and its removed servers' streams are ended. So are the connections to a task that has
        just been lost. A host without a certificate gets an untrusted one. Returns the hosts whose
        certificates were left out as unusable, each with the reason.

        A route with `held_until` holds new requests too, but ends no stream. It passes them on at that time,
        even if the calls have stopped, and at once if there is no room for them.

        With `config.refusing`, new connections are refused at once, and a later call resets the open ones and
        drops their held requests. The refusal ends by itself if the calls stop.
        """

    async def probe(self, namespace: str, addresses: Collection[str], timeout: float) -> frozenset[str]:
        """Return the addresses whose kernels answer from that namespace within `timeout` seconds."""

    def is_running(self) -> bool:
        """Return whether there is a process, even if it does not answer. Does not raise."""

    async def busy_tasks(self) -> frozenset[str]:
        """Return the IDs of the tasks that are no longer servers but still have requests in progress."""

    async def transferring_tasks(self) -> frozenset[str]:
        """Return those of them whose upload or download of known length moved within TRANSFER_STALL."""

    async def busy_pools(self) -> frozenset[str]:
        """Return the pools of held routes whose tasks have requests in progress, other than streams."""

    async def counters(self) -> Mapping[str, Versions]:
        """Return the totals by service name. They only grow, until the service has no route or `stop`."""

    async def task_counters(self, task_ids: Set[str] | None = None) -> Mapping[str, TaskTraffic]:
        """Return `total` and `waiting` of these tasks (None for all), by ID.

        A total only grows, and only while its task is a server. It is kept for a while after that. Responses
        that the proxy makes without a task count for none.
        """

    async def pool_counters(self) -> Mapping[str, PoolTraffic]:
        """Return the requests by the names in `Backend.pools`. The counters may start again from 0."""

    async def ask_task(self, probe: Probe) -> Answer:
        """Send a request over the path that visitors' take, uncounted. Has no timeout, and does not raise."""

    def access_log(self, *, follow: bool) -> AsyncGenerator[AccessEntry]:
        """Yield the latest requests in the order in which they finished and, with `follow`, later ones."""

    async def stop(self) -> None:
        """Stop the process, if there is one, and delete its files."""
