"""Runs the cases through each interface of a cluster."""

import asyncio
import json
import os
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple
from unittest.mock import patch

import aiohttp

from swarmpy.client.api import Client
from swarmpy.web.guards import WEBSOCKET_PROTOCOL
from tests import docker_cli
from tests.bench.interfaces import cases, week
from tests.bench.interfaces.cluster import ADDRESSES, API_PORT, SWARMPY, TIMEOUT, Cluster

SLOW = 3.0
"""Seconds after which a read is not repeated."""


class Answer(NamedTuple):
    size: int
    error: str = ""


class Timing(NamedTuple):
    kind: str
    seconds: float
    size: int
    error: str


Call = Callable[[cases.Case, str], Answer]
"""Takes a case, and its text with the values filled in."""


def prepare(cluster: Cluster, seed: int) -> dict[str, str]:
    """Create the users and files that the cases need, and return the values of their placeholders."""
    cluster.swarmpy("swarm", "update", "--api-port", str(API_PORT))
    cluster.swarmpy("grant", "add", "shop", "host=shop.test")
    (cluster.folder / "secret").write_text("a long passphrase")
    (cluster.folder / "other").write_text("another value")
    week.deployment(cluster, seed, "site1", 5)
    state = cluster.state()
    home = state.volumes_named("shop_data")[0].node_id
    return {
        "admin": cluster.swarmpy("user", "create", "root", "--role=admin"),
        "deployer": cluster.swarmpy("user", "create", "ci", "--role=deployer", "--stack=shop"),
        "host": cluster.client.host,
        "service": state.service_named("shop_web").id,
        "worker": state.service_named("shop_worker").id,
        "node": next(one.id for one in state.nodes if one.hostname == "w1"),
        "other_node": next(one.hostname for one in state.nodes if one.id != home),
        "now": str(int(time.time())),
        "yesterday": str(int(time.time()) - 86400),
        "deployment": json.dumps(week.deployment(cluster, seed, "shop", 5), default=list),
        "three_replicas": '{"replicas": 3}',
    }


def run_program(cluster: Cluster, program: tuple[str, ...], case: cases.Case, text: str) -> Answer:
    environment = cluster.environment | {"PATH": f"{docker_cli.directory()}:{os.environ['PATH']}"}
    done = subprocess.run(
        [*program, *text.split()], env=environment, cwd=cluster.folder, stdin=subprocess.DEVNULL,
        capture_output=True, timeout=TIMEOUT, check=False,
    )  # fmt: skip
    is_error = done.returncode > case.may_fail or (done.returncode and not done.stdout)
    return Answer(len(done.stdout), (done.stderr or done.stdout).decode()[-500:] if is_error else "")


def _request(text: str) -> tuple[str, str, bytes]:
    method, path, *body = text.split(" ", 2)
    return method, path, b"" if method == "GET" else "".join(body).encode() or b"{}"


def call_api(token: str, _case: cases.Case, text: str) -> Answer:
    method, path, body = _request(text)
    with patch.dict(os.environ, SWARMPY_TOKEN=token):
        client = Client(f"tcp://{ADDRESSES['m1']}:{API_PORT}", timeout=TIMEOUT)
    with client._request(method, path, None, {"Content-Type": "application/json"}, body) as response:
        data = response.read()
    return Answer(len(data), data.decode() if response.status >= 400 else "")


async def _ask_dashboard(url: str, text: str) -> Answer:
    """Send a page's request. Of a stream, wait for the first message with content."""
    origin, _, token = url.partition("/#token=")
    method, path, body = _request(text)
    async with aiohttp.ClientSession(origin, headers={"Origin": origin}) as session:
        if path == "feed" or (path.startswith("services/") and path.endswith("/logs")):
            async with session.ws_connect(
                f"/api/{path}", protocols=(WEBSOCKET_PROTOCOL, token), max_msg_size=0
            ) as socket:
                while not any(
                    map(
                        json.loads(message := await socket.receive_str(timeout=TIMEOUT)).get,
                        ("reset", "lines"),
                    )
                ):
                    pass
                return Answer(len(message))
        headers = {"Authorization": f"Bearer {token}"}
        async with session.request(method, f"/api/{path}", data=body, headers=headers) as response:
            data = await response.read()
            return Answer(len(data), "" if response.ok else data.decode())


@contextmanager
def dashboard(cluster: Cluster) -> Iterator[Call]:
    command = [*SWARMPY, "dashboard"]
    with subprocess.Popen(
        command, env=cluster.environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    ) as process:
        try:
            url = process.stdout.readline().strip()
            yield lambda _case, text: asyncio.run(_ask_dashboard(url, text))
        finally:
            process.terminate()


def time_case(cluster: Cluster, call: Call, case: cases.Case, text: str, rounds: int) -> Timing:
    """A read is repeated, unless it is slow twice. A write runs once, and what it starts may end afterwards."""
    times: list[float] = []
    for _ in range(rounds if case.kind == "read" else 1):
        started = time.perf_counter()
        answer = call(case, text)
        times.append(time.perf_counter() - started)
        if len(times) > 1 and min(times) > SLOW:
            break
    if case.kind == "write":
        cluster.settle(ignored="release of app")  # its canary waits for the next case
    return Timing(case.kind, statistics.median_low(times), *answer)


def measure(
    cluster: Cluster, values: dict[str, str], rounds: int, only: str
) -> Iterator[tuple[str, str, Timing]]:
    """Yield the interface, the text and the result of each case whose line contains `only`."""
    cli = partial(run_program, cluster, SWARMPY)
    with dashboard(cluster) as ask_dashboard:
        for interface, call, script in (
            ("CLI", cli, cases.CLI_READS),
            ("dashboard", ask_dashboard, cases.DASHBOARD),
            ("TLS, admin", partial(call_api, values["admin"]), cases.ADMIN_API + cases.API.lstrip()),
            ("TLS, deployer", partial(call_api, values["deployer"]), cases.API),
            ("docker", partial(run_program, cluster, ("docker",)), cases.DOCKER),
            ("CLI", cli, cases.CLI_WRITES),
        ):
            for case in cases.parse(script):
                if only in f"{case.kind} {case.text}":
                    yield (
                        interface,
                        case.text,
                        time_case(cluster, call, case, case.text.format_map(values), rounds),
                    )
