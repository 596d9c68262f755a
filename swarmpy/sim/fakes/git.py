"""A git server with one repository, whose commits each have a stack of one service."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from swarmpy.features.git.plan.remotes import Listing
from swarmpy.features.git.port import Checkout, LoadOptions, Project, TagLookup
from swarmpy.model.errors import Unavailable
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import GitRepository

LIST_SECONDS = 0.5
CHECKOUT_SECONDS = 4.0


class SimGit:
    """Implements `Repositories` and `Registries`. A commit's service runs the image `app:COMMIT`."""

    def __init__(self) -> None:
        self.heads: dict[str, str] = {}
        self.broken: set[str] = set()
        """The commits that cannot be loaded."""
        self.is_reachable = True

    async def list_branches(
        self, repository: GitRepository, *, with_default: bool = False, with_tags: bool = False
    ) -> Listing:
        """Return the branches as they were when the request arrived."""
        listing = Listing(heads=dict(self.heads)) if self.is_reachable else Listing(error="timed out")
        await asyncio.sleep(LIST_SECONDS)
        return listing

    @asynccontextmanager
    async def check_out(
        self, repository: GitRepository, commit: str, options: LoadOptions
    ) -> AsyncIterator[Checkout]:
        """Return the commit's stack."""
        await asyncio.sleep(CHECKOUT_SECONDS)
        if not self.is_reachable:
            raise Unavailable("cannot fetch the commit: timed out")
        service = {
            "Name": f"{options.stack}_web",
            "Labels": {NAMESPACE_LABEL: options.stack},
            "TaskTemplate": {"ContainerSpec": {"Image": f"app:{commit}"}},
        }
        error = "compose.yaml:1: it is broken" if commit in self.broken else ""
        yield Checkout(Project(request={"Services": [service]}, error=error), _no_context)

    async def look_up(self, name: str, auth: str) -> TagLookup:
        """Give no digest, because the simulator's images have none."""
        return TagLookup(error="no such tag")

    async def describe(self, reference: str, auth: str) -> tuple[str, list[dict[str, str]]] | None:
        """Give no answer."""
        return None


def _no_context(_index: int) -> AsyncIterator[bytes]:
    raise AssertionError("the simulator's commits build nothing")
