"""Client traffic from outside the cluster."""

import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from swarmpy.lab.layout import CLIENT
from swarmpy.lab.processes import timeout_scale
from tests.e2e.cluster import Cluster, wait_until

HTTP_GET_SCRIPT = "import sys, urllib.request as r; a = sys.argv; print(r.urlopen(a[1], timeout=float(a[2])).read().decode())"


class Traffic:
    """The load generator on the client node. `result` is set after the block, even if it raised."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.result: dict[str, Any] = {}

    def stop(self) -> None:
        out, err = self._process.communicate(timeout=60 * timeout_scale())  # closing its stdin stops it
        assert out, err
        self.result = json.loads(out.splitlines()[-1])

    def assert_no_failures(self, *, min_requests: int) -> None:
        """Assert that at least `min_requests` were sent and that none failed."""
        assert self.result["sent"] >= min_requests, self.result
        assert self.result["failed"] == 0, self.result


@contextmanager
def traffic(
    cluster: Cluster, *targets: str, rate: float = 40, keep_alive: bool = False, host: str = ""
) -> Iterator[Traffic]:
    """Send requests round-robin to `targets` (HOST:PORT) for the duration of the block.

    `keep_alive` reuses connections. On an emulated host (`timeout_scale`), the rate is lower and timeouts are
    longer.
    """
    rate, seconds = rate / timeout_scale(), 5 * timeout_scale()
    command = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", cluster.lab.name, CLIENT, "--"]
    command += [
        sys.executable,
        "-m",
        "swarmpy.lab.load",
        "--until-eof",
        "--rate",
        str(rate),
        "--timeout",
        str(seconds),
        *targets,
    ]
    command += ["--keep-alive"] if keep_alive else []
    command += ["--host", host] if host else []
    pipe = subprocess.PIPE
    process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
    assert process.stdout is not None
    assert process.stdout.readline() == "sending\n"
    generator = Traffic(process)
    try:
        yield generator
    except BaseException:
        with suppress(Exception):  # do not mask the original error
            generator.stop()
        raise
    generator.stop()


def http_get(cluster: Cluster, node: str, target: str, seconds: float = 5) -> str:
    """Send one request from a node and return the response, or "" on failure."""
    command = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", cluster.lab.name, node, "--"]
    command += [sys.executable, "-c", HTTP_GET_SCRIPT, f"http://{target}/", str(seconds * timeout_scale())]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def wait_for_response(cluster: Cluster, node: str, target: str, seconds: float = 20) -> str:
    """Return the first response from a newly published port."""
    responses: list[str] = []

    def responds() -> bool:
        responses.append(http_get(cluster, node, target))
        return bool(responses[-1])

    wait_until(responds, seconds, f"{target} answers {node}")
    return responses[-1]


def wait_until_balanced(send_requests: Callable[[], str], requests: int, replicas: int) -> str:
    """Send requests until every replica has answered some, and return the last responses.

    None may fail meanwhile. New replicas of a reachable service can take a few seconds to be added
    (agent/network/reconciler.py).
    """
    responses = ""

    def all_replicas_respond() -> bool:
        nonlocal responses
        responses = send_requests()
        hosts = re.findall(r"host=(\S+)", responses)
        assert len(hosts) == requests, responses
        return len(set(hosts)) == replicas

    wait_until(all_replicas_respond, 15, f"{replicas} replicas answer")
    return responses
