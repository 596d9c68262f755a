"""Load time and update latency of the dashboard on a large cluster, and its cost to the daemon.

    python -m tests.bench.dashboard [--services 1000] [--rounds 5]

The API server, `swarmpy dashboard` and Chromium are real. The cluster state is in memory, without Raft or agents.
"""

import argparse
import asyncio
import json
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
from msgspec.structs import replace
from playwright.async_api import Page

from swarmpy.model import ids
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import Role, TaskState
from swarmpy.model.objects import Service, TaskStatus
from swarmpy.state.changes import Put
from tests.api.engine import FakeEngine
from tests.api.fakes import FakeControl, FakeLocal, make_node
from tests.api.server import api_server
from tests.bench.results import OURS, Samples, table
from tests.report import Report
from tests.web.browser import browser_page, dashboard_process

NODES, REPLICAS, IDLE_SECONDS = 50, 10, 4
PAINTED = """([selector, text]) => new Promise((resolve) => {
  const check = () => document.querySelector(selector)?.textContent.includes(text)
    ? requestAnimationFrame(() => resolve()) : requestAnimationFrame(check);
  check();
})"""


def make_cluster(services: int) -> FakeControl:
    control = FakeControl()
    nodes = [
        replace(make_node(number, Role.WORKER, "pem"), id=ids.derive_id("node", number))
        for number in range(len(control.current.nodes) + 1, NODES + 1)
    ]
    control.evolve([Put(item) for item in (*nodes, *map(make_service, range(services)))])
    control.settle()
    return control


def make_service(number: int) -> Service:
    stack = f"stack{number // 10}"
    container = {"Image": f"app{number}:1", "Env": [f"SETTING_{n}=value" for n in range(10)]}
    spec = {
        "Name": f"{stack}_app{number}",
        "Labels": {NAMESPACE_LABEL: stack},
        "TaskTemplate": {"ContainerSpec": container, "Resources": {"Reservations": {"MemoryBytes": 2**24}}},
        "Mode": {"Replicated": {"Replicas": REPLICAS}},
    }
    return Service(
        id=ids.derive_id("service", number), name=spec["Name"], spec=json.dumps(spec), spec_version=1
    )


@asynccontextmanager
async def api_socket(control: FakeControl) -> AsyncIterator[Path]:
    with tempfile.TemporaryDirectory(prefix="swarmpy-bench-") as folder:
        engine = FakeEngine(Path(folder, "engine.sock"))
        await engine.start()
        server = api_server(FakeLocal(control), f"unix://{engine.path}")
        await server.start(Path(folder, "api.sock"))
        try:
            yield Path(folder, "api.sock")
        finally:
            await server.stop()
            await engine.stop()


async def until_shown(page: Page, start: Awaitable[object], selector: str, text: str) -> float:
    """Return the seconds from `start` until the frame that shows `text` has been drawn."""
    started = time.perf_counter()
    await start
    await asyncio.wait_for(page.evaluate(PAINTED, [selector, text]), 60)
    return time.perf_counter() - started


async def measure_page(page: Page, url: str, control: FakeControl, notes: Samples) -> None:
    running = [task for task in control.current.tasks if task.status.state == TaskState.RUNNING]
    total, tasks_card = len(control.current.tasks), "[aria-label=Tasks]"

    async def fail(count: int) -> None:
        status = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
        control.evolve([Put(replace(running.pop(), status=status)) for _ in range(count)])

    seconds = await until_shown(
        page, page.goto(url, wait_until="commit"), tasks_card, f"of {total:,} running"
    )
    notes.add("opening the URL to a complete overview (s)", OURS, seconds)
    for name in ("a task failure", "a second failure right after it"):
        seconds = await until_shown(page, fail(1), tasks_card, f"{len(running) - 1:,} of")
        notes.add(f"{name}, from commit to screen (s)", OURS, seconds)
    for key, title in (("n", "Nodes"), ("s", "Services")):
        seconds = await until_shown(page, page.keyboard.type(f"g{key}"), "h1", title)
        notes.add(f"switching to the {title.lower()} view (s)", OURS, seconds)
    last = f"app{len(control.current.services) - 1}"
    seconds = await until_shown(page, page.fill("input", last), "tbody tr", last)
    notes.add("filtering the services (s)", OURS, seconds)
    started = time.process_time()
    await asyncio.sleep(IDLE_SECONDS)
    notes.add("daemon CPU with an open page (%)", OURS, 100 * (time.process_time() - started) / IDLE_SECONDS)


async def measure_reads(socket: Path, notes: Samples) -> None:
    """Compare the summary with what a UI that polls Docker's routes reads each time."""
    reads = {
        "the summary, read once": ["/swarmpy/v1/summary"],
        "for comparison, one poll of Docker's routes": ["/nodes", "/services?status=true", "/tasks"],
    }
    async with aiohttp.ClientSession(
        "http://swarmpy", connector=aiohttp.UnixConnector(str(socket))
    ) as session:
        for name, paths in reads.items():
            started, size = time.process_time(), 0
            for path in paths:
                async with session.get(path, raise_for_status=True) as response:
                    size += len(await response.read())
            notes.add(f"{name}: daemon CPU (ms)", OURS, 1000 * (time.process_time() - started))
            notes.add(f"{name}: size (MB)", OURS, size / 1e6)


async def measure(services: int, rounds: int, notes: Samples) -> None:
    control = make_cluster(services)
    async with api_socket(control) as socket, dashboard_process(f"unix://{socket}") as url:
        for _ in range(rounds):
            async with browser_page() as page:
                await measure_page(page, url, control, notes)
            await measure_reads(socket, notes)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.dashboard", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=5)
    options, notes = parser.parse_args(), Samples()
    with Report("tests.bench.dashboard") as report:
        asyncio.run(measure(options.services, options.rounds, notes))
        report.add(
            f"{options.services:,} services and {options.services * REPLICAS:,} tasks on {NODES} nodes."
        )
        report.add(*table(notes.figures))


if __name__ == "__main__":
    main()
