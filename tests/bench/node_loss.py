"""Failed requests through a surviving node's routing mesh when another node is killed.

    python tests/bench/node_loss.py NAME [--rate 200] [--seconds 12] [--node w2] [--through m1]

Needs a running lab with at least three nodes (`swarmpy lab up --name NAME --managers 1 --workers 3`; with two
workers, only one witness remains). Creates a global service, sends requests from client c1, kills the node,
and prints how many requests failed and when. Then restarts the node and removes the service.
"""

import argparse
import asyncio
import json
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from swarmpy.lab import lab as labs
from swarmpy.lab import layout

SERVICE, PORT, REQUEST_TIMEOUT = "node-loss", 18080, 1.0
Requests = list[tuple[float, str]]
"""Start time and error ("" on success) of each request."""


def swarmpy(*words: str) -> str:
    done = subprocess.run(
        [sys.executable, "-m", "swarmpy", *words], capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise SystemExit(f"swarmpy {' '.join(words)}: {done.stdout}{done.stderr}")
    return done.stdout


async def request(address: str) -> str:
    """Send one request on a new connection. Return "" on a timely response, else the failure reason."""
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT):
            reader, writer = await asyncio.open_connection(address, PORT)
            writer.write(b"GET / HTTP/1.0\r\n\r\n")
            answered = (await reader.readline()).startswith(b"HTTP/1.")
            writer.close()
            return "" if answered else "no response"
    except TimeoutError:
        return "timeout"
    except OSError as error:
        return type(error).__name__


async def send_requests(address: str, rate: float, seconds: float) -> list[tuple[float, str]]:
    """Return (start time, error) for each request. The parent process waits for the first output line."""
    begun: list[tuple[float, asyncio.Task[str]]] = []
    start = time.monotonic()
    print("asking", flush=True)
    while (passed := time.monotonic() - start) < seconds:
        while len(begun) < passed * rate:
            begun.append((time.time(), asyncio.ensure_future(request(address))))
        await asyncio.sleep(0.5 / rate)
    return [(at, await task) for at, task in begun]


def client(address: str, rate: float, seconds: float) -> None:
    """Run the load generator inside c1."""
    print(json.dumps(asyncio.run(send_requests(address, rate, seconds))))


@contextmanager
def background_requests(
    name: str, address: str, rate: float, seconds: float
) -> Iterator[Callable[[], Requests]]:
    """Start sending requests from client c1. Yield a function that waits for them and returns the results."""
    command = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", name, "c1", "--", sys.executable, __file__,
               "--client", address, "--rate", str(rate), "--seconds", str(seconds), name]  # fmt: skip
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield lambda: json.loads(process.stdout.read())


def address_of(name: str, node: str) -> str:
    exports = dict(line.removeprefix("export ").split("=", 1) for line in
                   swarmpy("lab", "env", "--name", name, node).splitlines() if "=" in line)  # fmt: skip
    return exports["NODE_ADDR"].strip("'\"")


def kill_under_load(
    name: str, rate: float, seconds: float, victim: str, through: str
) -> tuple[Requests, float, float]:
    """Kill and later restart `victim` under load. Return (requests, kill start time, kill end time)."""
    manager = ("lab", "exec", "--name", name, "m1", "--", "swarmpy", "service")
    swarmpy(
        *manager, "create", "--name", SERVICE, "--mode", "global", "-p", f"{PORT}:80", "registry:5000/web:1"
    )
    try:
        with background_requests(name, address_of(name, through), rate, seconds) as told:
            time.sleep(seconds / 3)
            lab = layout.load(name)
            started = time.time()
            labs.kill(lab, lab.node(victim), "node")
            over = time.time()
            return told(), started, over
    finally:
        swarmpy("lab", "start", "--name", name, victim, "--what", "node")
        swarmpy(*manager, "rm", SERVICE)


def measure(name: str, rate: float, seconds: float, victim: str, through: str, path: str | None) -> None:
    found, started, over = kill_under_load(name, rate, seconds, victim, through)
    print(f"{len(found)} requests at {rate:g}/s through {through}; {victim} killed at "
          f"{time.strftime('%H:%M:%S', time.localtime(started))}{f'{started % 1:.2f}'[1:]} (the command took {over - started:.2f} s)")  # fmt: skip
    failed = Counter((int(4 * (at - started)), cause) for at, cause in found if cause)
    print(f"{failed.total()} failed; by start time relative to the kill, in 0.25 s buckets:")
    for (quarter, reason), count in sorted(failed.items()):
        print(f"  {quarter / 4:+.2f} s  {count:3}  {reason}")
    if path:
        figures = {
            "requests": len(found),
            "failed, s after the kill": [at - started for at, cause in found if cause],
        }
        Path(path).write_text(json.dumps(figures, indent=1), encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure failed requests during a node failure")
    parser.add_argument("name")
    parser.add_argument("--rate", type=float, default=200)
    parser.add_argument("--seconds", type=float, default=12)
    parser.add_argument("--node", default="w2")
    parser.add_argument("--through", default="m1")
    parser.add_argument("--json", help="Write the results to this file")
    parser.add_argument("--client", default="", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.client:
        client(options.client, options.rate, options.seconds)
    else:
        measure(options.name, options.rate, options.seconds, options.node, options.through, options.json)


if __name__ == "__main__":
    main()
