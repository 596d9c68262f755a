"""A transport to nodes that never respond, tasks on those nodes, and virtual time to wait for them in."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from swarmpy.manager.store import Store
from swarmpy.model.objects import Task
from swarmpy.ports import Body, Peer, TransportError
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.state.changes import Batch, Put

READER = Peer("m1", "manager", "c", "1")
FOREVER = 10_000.0


def in_virtual_time(work: Callable[[], Awaitable[None]]) -> float:
    """Run `work` and return the elapsed virtual seconds."""
    loop = SimLoop()
    try:
        started = loop.time()
        loop.run_until_complete(work())
        return loop.time() - started
    finally:
        loop.close()


async def stop_jobs(jobs: Iterable[asyncio.Future[Any]]) -> None:
    """Stop the background jobs."""
    jobs = list(jobs)
    for job in jobs:
        job.cancel()
    await asyncio.gather(*jobs, return_exceptions=True)


class BlackHole:
    """A transport to a powered-off host: no response, not even a reset."""

    async def call(self, address: str, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        try:
            async with asyncio.timeout(timeout):
                await asyncio.sleep(FOREVER)
        except TimeoutError:
            raise TransportError(f"{address} did not answer within {timeout:g} s") from None
        raise AssertionError("unreachable")


def placed(*nodes: str) -> Store:
    """Return a store with one task per node, named after the node."""
    store = Store()
    tasks = [Put(Task(id=f"t-{node}", service_id="s", service_name="web", node_id=node)) for node in nodes]
    store.apply(1, store.encode_entry(Batch(based_on=0, at=1, changes=tuple(tasks))))
    return store
