"""Wrapper that runs a daemon and accounts for its work, with the count and the CPU time of each item.

    python tests/bench/accounted.py FOLDER python -m swarmpy daemon ARGUMENTS...

SIGUSR1 writes the account since the last signal to FOLDER. An idle daemon runs too rarely for a sampling
profiler, and a tracing one hides that most of the cost is waking up with cold caches.
"""

import asyncio
import json
import re
import resource
import runpy
import signal
import socket
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import uvloop

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.lab import nodes
from swarmpy.lab.layout import Lab
from swarmpy.lab.processes import wait_until

Account = dict[str, dict[str, float]]
"""By kind and then by name. The kinds are "steps", "jobs", "seconds", "engine", "processes" and "daemon"."""
_account = defaultdict[str, Counter[str]](Counter)


def wrapper(folder: Path) -> tuple[str, ...]:
    """Return the prefix for a daemon's command line."""
    return (sys.executable, "-P", __file__, str(folder))


def collect(lab: Lab, folder: Path, *, without: str = "") -> dict[str, Account]:
    """Return each node's account since the last call."""
    members = [node for node in lab.members if node.name != without]
    paths = {node.name: folder / f"{node.name}.json" for node in members}
    for node in members:
        paths[node.name].unlink(missing_ok=True)
        nodes.signal_program(lab, node, "daemon", signal.SIGUSR1)
    wait_until(lambda: all(map(Path.exists, paths.values())), 30, "the accounts are written")
    return {name: defaultdict(dict, json.loads(path.read_text())) for name, path in paths.items()}


def loop_name(coroutine: Any) -> str:
    """Name a task by its outermost function that is more than a wrapper."""
    name = "other"
    while hasattr(coroutine, "cr_code"):
        name = coroutine.cr_code.co_qualname
        if name != "supervise" and not name.endswith("_spawn.<locals>.run"):
            break
        coroutine = coroutine.cr_await
    return name


def _charge(kind: str, name: str, work: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    _account[kind][name] += 1
    started = time.thread_time()
    try:
        return work(*args, **options)
    finally:
        _account["seconds"][name] += time.thread_time() - started


class _Accounted(Coroutine):
    """A task's coroutine. A step lasts from one suspension to the next."""

    running = "other"

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def _step(self, resume: Callable[..., Any], *args: Any) -> Any:
        _Accounted.running = loop_name(self._inner)
        return _charge("steps", _Accounted.running, resume, *args)

    def send(self, value: Any) -> Any:
        return self._step(self._inner.send, value)

    def throw(self, *error: Any) -> Any:
        return self._step(self._inner.throw, *error)

    def __await__(self) -> Any:
        return self._inner.__await__()


def _count_calls() -> None:
    submit, send = ThreadPoolExecutor.submit, DockerClient._send

    def submit_job(pool: ThreadPoolExecutor, /, *job: Any, **options: Any) -> Future[Any]:
        return submit(pool, _charge, "jobs", f"{_Accounted.running}, in threads", *job, **options)

    def send_request(client: DockerClient, method: str, path: str, *args: Any, **options: Any) -> Any:
        _account["engine"][re.sub(r"^/v[\d.]+|/[0-9a-f]{64}", "", path)] += 1
        return send(client, method, path, *args, **options)

    def audit(event: str, args: Sequence[Any]) -> None:
        if event in ("subprocess.Popen", "os.posix_spawn", "os.system", "os.fork"):
            _account["processes"][str(args[:2])] += 1

    ThreadPoolExecutor.submit = submit_job
    DockerClient._send = send_request
    sys.addaudithook(audit)


class _Loop(uvloop.Loop):
    def subprocess_exec(self, factory: Any, *args: Any, **options: Any) -> Any:
        _account["processes"][str(args)] += 1  # libuv raises no audit event
        return super().subprocess_exec(factory, *args, **options)


def main() -> None:
    """Install the counters and run the module."""
    path = Path(sys.argv[1], f"{socket.gethostname()}.json")
    reported = Counter[str]()

    def write() -> None:
        wakeups = resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw
        _account["daemon"] = Counter(wakeups=wakeups, seconds=time.process_time()) - reported
        reported.update(_account["daemon"])
        path.with_suffix(".new").write_text(json.dumps(_account))
        path.with_suffix(".new").replace(path)
        _account.clear()

    def new_loop() -> asyncio.AbstractEventLoop:
        loop = _Loop()
        loop.set_task_factory(lambda _, work, **options: asyncio.Task(_Accounted(work), loop=loop, **options))
        loop.add_signal_handler(signal.SIGUSR1, write)
        return loop

    _count_calls()
    run = uvloop.run
    uvloop.run = lambda work: run(work, loop_factory=new_loop)
    sys.argv = sys.argv[4:]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
