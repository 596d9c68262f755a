"""A spike of visitors at sites whose pages sleep, cured by the command that `status` prints."""

import asyncio
import itertools
import random
import re
import shlex
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import nodes
from swarmpy.lab.layout import CLIENT
from tests.applications import base_images
from tests.e2e.cluster import Cluster, wait_until

REPLICAS, WORKERS, PAGE_SECONDS = 2, 2, 0.5
CAPACITY = REPLICAS * WORKERS / PAGE_SECONDS
QUIET, SPIKE = 0.4 * CAPACITY, 2.5 * CAPACITY
"""Requests per second."""
CLIENT_TIMEOUT = 8.0
"""Seconds after which a visitor leaves."""
WINDOW, RECOVERY = 20.0, 10.0

_APP = f"""import time
def app(environ, start_response):
    time.sleep(0 if environ["PATH_INFO"] == "/up" else {PAGE_SECONDS})
    start_response("200 OK", [("Content-Length", "2")])
    return [b"ok"]
"""
_PHP = f'<?php if ($_SERVER["REQUEST_URI"] != "/up") usleep({PAGE_SECONDS * 1e6:.0f}); echo "ok";'
_POOL = f"""[global]
error_log = /proc/self/fd/2
[www]
user = www-data
listen = 127.0.0.1:9000
pm = static
pm.max_children = {WORKERS}
"""
_FASTCGI = (
    "include /etc/nginx/fastcgi_params; fastcgi_param SCRIPT_FILENAME /i.php; fastcgi_pass 127.0.0.1:9000;"
)


def nginx_conf(location: str) -> str:
    return f"user www-data; events {{}} http {{ access_log off; server {{ location / {{ {location} }} }} }}"


def _gunicorn(option: str) -> tuple[str, ...]:
    return ("sh", "-c", f'printf %s "$0" >/web.py; exec gunicorn -b :80 {option} {WORKERS} web:app', _APP)


_FPM = (
    'printf %s "$0" >/i.php; printf %s "$1" >/fpm; printf %s "$2" >/n; nginx -c /n; exec php-fpm -F -y /fpm'
)
SERVERS = {
    "sync": (base_images.PYTHON, _gunicorn("--workers")),
    "threads": (base_images.PYTHON, _gunicorn("--threads")),
    "fpm": (base_images.PHP, ("sh", "-c", _FPM, _PHP, _POOL, nginx_conf(_FASTCGI))),
}
_HEALTH_CHECK = (
    *("--health-cmd", "wget -qO- http://127.0.0.1/up", "--health-interval", "10s"),
    *("--health-timeout", "5s", "--health-retries", "3", "--health-start-period", "60s"),
)


class Visit(NamedTuple):
    """`status` is 0 if the visitor left."""

    began: float
    ended: float
    status: int


@dataclass
class Site:
    """A service with its visitors, who arrive at so many nodes."""

    server: str
    has_check: bool
    entries: int
    port: int = 80
    rate: float = QUIET
    visits: list[Visit] = field(default_factory=list)
    command: str = ""
    figures: dict[str, float] = field(default_factory=dict)

    @property
    def name(self) -> str:
        return f"{self.server}-{'checked' if self.has_check else 'plain'}-{self.entries}"

    def served(self, since: float) -> float:
        """Return the good answers per second from then until now."""
        answers = sum(one.status == 200 and one.ended >= since for one in list(self.visits))
        return answers / (time.monotonic() - since)

    async def visit(self, address: str) -> None:
        began, status = time.monotonic(), 0
        with suppress(OSError, IndexError):
            async with asyncio.timeout(CLIENT_TIMEOUT):
                reader, writer = await asyncio.open_connection(address, self.port)
                with closing(writer):
                    writer.write(f"GET / HTTP/1.1\r\nHost: {self.name}.test\r\n\r\n".encode())
                    status = int((await reader.readline()).split()[1])
        self.visits.append(Visit(began, time.monotonic(), status))


def image_of(base: base_images.BaseImage) -> str:
    return f"registry:5000/library/{base.reference}"


def start(cluster: Cluster, sites: Sequence[Site]) -> None:
    base_images.build_missing()
    for base in (base_images.PYTHON, base_images.PHP):
        cluster.engine("load", "-i", str(base.archive), node="m1", seconds=120)
        cluster.engine("tag", base.reference, image_of(base), node="m1")
        cluster.engine("push", "-q", image_of(base), node="m1", seconds=120)
    for site in sites:
        base, command = SERVERS[site.server]
        flags = ("--replicas", str(REPLICAS), "--route", f"{site.name}.test,port=80,tls=off")
        check = _HEALTH_CHECK if site.has_check else ()
        cluster.create(site.name, *flags, *check, image=image_of(base), command=command)
    for site in sites:
        cluster.wait_running(site.name, REPLICAS, seconds=180)


@contextmanager
def visited(cluster: Cluster, sites: Sequence[Site]) -> Iterator[None]:
    """Within the block, visitors arrive at random, at each site's `rate`."""
    stopped = threading.Event()
    addresses = [cluster.lab.node(name).address for name in cluster.managers + cluster.workers]

    async def arrive(group: asyncio.TaskGroup, site: Site) -> None:
        rng, due = random.Random(site.name), time.monotonic()
        for address in itertools.cycle(addresses[: site.entries]):
            due += rng.expovariate(site.rate)
            await asyncio.sleep(due - time.monotonic())
            if stopped.is_set():
                return
            group.create_task(site.visit(address))

    async def run() -> None:
        async with asyncio.TaskGroup() as group:
            for site in sites:
                group.create_task(arrive(group, site))

    client = nodes.require_running(cluster.lab, cluster.lab.node(CLIENT))
    with ThreadPoolExecutor(1) as pool:
        job = pool.submit(run_in_netns, f"/proc/{client.pid}/ns/net", asyncio.run, run())
        try:
            yield
        finally:
            stopped.set()
    job.result()


def printed_commands(cluster: Cluster) -> list[str]:
    shown = cluster.swarmpy("status", "--format", "json", check=False).stdout  # the text has only a few fixes
    return re.findall(r"swarmpy (service update --route-add \S+,max-requests=\d+ [\w-]+)", shown)


def play(cluster: Cluster, sites: Sequence[Site], uncured: Sequence[Site] = ()) -> list[str]:
    """Overload the sites, follow the advice, and return what went wrong. `uncured` only get the visitors."""
    everyone = [*sites, *uncured]
    tasks = {site.name: {one["ID"] for one in cluster.tasks(site.name)} for site in sites}
    with visited(cluster, everyone):
        time.sleep(2 * WINDOW)
        assert not printed_commands(cluster), "a quiet site is reported as overloaded"
        began = time.monotonic()
        for site in everyone:
            site.rate = SPIKE
        wait_until(lambda: _advance(cluster, sites, began), 360, "every site is reported and cured")
        cured = time.monotonic()
        time.sleep(WINDOW)
        for site in everyone:
            site.figures["served"] = site.served(cured)
            site.rate = QUIET
        ended = time.monotonic()
        time.sleep(RECOVERY + WINDOW / 2)
    problems = []
    for site in everyone:
        bad = [one.began for one in site.visits if one.status != 200]
        site.figures["normal after"] = max(0.0, max(bad, default=0.0) - ended)
    for site in sites:
        if site.figures["served"] < 0.8 * CAPACITY:
            problems.append(f"{site.name} served {site.figures['served']:.1f} of {CAPACITY:g} a second")
        if site.figures["normal after"] > RECOVERY:
            problems.append(f"{site.name} still failed {site.figures['normal after']:.0f} s after the spike")
        site.figures["replaced"] = len(tasks[site.name] - {one["ID"] for one in cluster.tasks(site.name)})
    return problems


def _advance(cluster: Cluster, sites: Sequence[Site], began: float) -> bool:
    """Run each site's command once it is printed. Return whether all sites serve again."""
    time.sleep(2)
    waiting = {site.name: site for site in sites if not site.command}
    for command in printed_commands(cluster) if waiting else []:
        if site := waiting.pop(command.split()[-1], None):
            site.command = command
            site.figures["reported"] = time.monotonic() - began
    for site in sites:
        if site.command and "limited" not in site.figures:
            cluster.swarmpy(*shlex.split(site.command), "--detach")
            cluster.swarmpy("service", "restart", "--detach", site.name)
            site.figures["limited"] = time.monotonic() - began
        if site.command and site.served(time.monotonic() - CLIENT_TIMEOUT) >= 0.8 * CAPACITY:
            site.figures.setdefault("cured", time.monotonic() - began)
    return all("cured" in site.figures for site in sites)
