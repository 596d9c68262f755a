"""What the agent needs to know of a proxy that sends requests to tasks."""

from collections.abc import Mapping
from typing import Protocol

from swarmpy.model.streams.traffic import Versions


class TaskProxy(Protocol):
    """Runs inside the cluster's networks and follows their tables. A node has at most one."""

    problems: tuple[str, ...]
    """What is wrong with it, for `net doctor`."""

    def tables_applied(self, seq: int) -> None:
        """Call `Session.report_applied` once the proxy has the tables up to `seq`, as the kernel now does."""

    async def totals(self) -> Mapping[str, Versions]:
        """Return the requests that the proxy has served, by service name."""

    async def leave_networks(self) -> None:
        """Stop for good, because the networks are about to be removed. Their tables have been cleared."""
