"""Fault cases that break the overlay between live nodes, with visitors whom the cluster can steer."""

import http.client
import itertools
import time
from collections.abc import Callable
from contextlib import ExitStack

from swarmpy.lab.processes import timeout_scale
from tests.e2e.cluster import wait_until
from tests.e2e.paths import BLOCK, UNBLOCK, floating_address, is_healthy, path_problems
from tests.faults.cases import case
from tests.faults.features import PAGE, HttpsLoad, Route
from tests.faults.harness import DATABASE, WAIT_TIMEOUT, Harness, with_undo

FAMILY = "broken overlay paths"
STEERING_TIME = 30.0
REQUESTS = 150
"""Of each visitor, from STEERING_TIME on. Fewer than 1% may fail."""
RATE, WORKERS = 10.0, 10


class _BalancedLoad(HttpsLoad):
    """Like a load balancer, it passes over the nodes that fail their health path."""

    addresses: list[str]

    def _connect(self, target: str) -> http.client.HTTPConnection:
        for address in filter(is_healthy, itertools.chain([target], self.addresses)):
            return super()._connect(address)
        raise ConnectionError("no node passes its health path")


def visit(field: Harness, route: Route) -> None:
    addresses = [field.lab.node(name).address for name in field.members]
    options = {
        "timeout": 5 * timeout_scale(),
        "rate": RATE,
        "max_requests": REQUESTS,
        "keep_alive": False,
    }
    loads = {
        "floating address": HttpsLoad([field.lab.floating_address], **options),
        "health path": _BalancedLoad(addresses, **options),
    }
    with ExitStack() as workers:
        for load in loads.values():
            load.context, load.path, load.addresses = route.context, route.path, addresses
            for _ in range(WORKERS):
                workers.enter_context(route.running(load.run_worker, load.stopped))
        wait_until(
            lambda: all(one.stats.sent >= REQUESTS for one in loads.values()), 120, "the visitors finish"
        )
    for way, load in loads.items():
        field.checked.update({way: load.stats.sent, f"{way} failed": load.stats.failed})
        if 100 * load.stats.failed >= load.stats.sent:
            field.problems.append(
                f"{load.stats.failed} requests by the {way} failed: {load.stats.failures[:3]}"
            )


def _play(field: Harness, victim: str, inject: Callable[[], object], undo: Callable[[], object]) -> None:
    """Break a path of `victim`, which has a replica and the floating address."""
    route = Route(field, PAGE if any(field.containers([DATABASE]).values()) else "/")
    field.settle(victim)
    with floating_address(field.cluster, victim):
        assert not path_problems(field.cluster), "a healthy cluster has a broken path"
        field.strike(victim)
        inject()
        with with_undo(undo):
            wait_until(lambda: path_problems(field.cluster), WAIT_TIMEOUT, "the broken path is a problem")
            field.figures["broken path reported"] = time.monotonic() - field.struck_at
            time.sleep(max(0.0, field.struck_at + STEERING_TIME - time.monotonic()))
            visit(field, route)
            details = path_problems(field.cluster)
            assert [victim in text for text in details] == [True], f"not one problem for {victim}: {details}"
            field.repair()
        wait_until(lambda: not path_problems(field.cluster), 2 * WAIT_TIMEOUT, "the problem ends")


def _block_vxlan(field: Harness, blocked: str, victim: str) -> None:
    def nft(script: str) -> None:
        field.cluster.exec_on(blocked, "nft", script)

    _play(field, victim, lambda: nft(BLOCK), lambda: nft(UNBLOCK))


@case("vxlan-blocked", FAMILY, needs=("keepalived",), keeps_database=True)
def vxlan_blocked(field: Harness) -> None:
    """A firewall drops VXLAN to one node. Heartbeats and peer probes pass."""
    victim = field.rng.choice(field.others(field.database_node()))
    _block_vxlan(field, victim, victim)


@case("vxlan-blocked-database", FAMILY, needs=("keepalived",), keeps_database=True)
def vxlan_blocked_database(field: Harness) -> None:
    """The same on the database's node, which is then the only one that can serve."""
    home = field.database_node()
    field.settle(home)
    _block_vxlan(field, home, field.rng.choice(field.others(home)))


@case("cut-from-database", FAMILY, needs=("keepalived",), keeps_database=True)
def cut_from_database(field: Harness) -> None:
    """One worker cannot reach the database's node. The leader reaches both."""
    home = field.database_node()
    while field.leader() == home:
        field.restart(home)
    victim = field.rng.choice([name for name in field.cluster.workers if name != home])
    _play(field, victim, lambda: field.cut([victim], [home]), field.heal)
