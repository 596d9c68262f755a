"""Fault cases in which one replica of the site stays up, but fails its requests."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.cluster import wait_until
from tests.e2e.paths import floating_address
from tests.faults.cases import case
from tests.faults.features import PAGE, Route
from tests.faults.harness import DATABASE, STEADY, WAIT_TIMEOUT, Harness, with_undo
from tests.faults.paths import STEERING_TIME, visit

FAMILY = "failing replicas"
ERROR = r"printf 'Status: 500 Error\r\n\r\n'; exit"
HANG = "while [ -e /fault ]; do sleep 5; done"
INJECT = """printf %s "$0" >/fault; sed -i '1a [ ! -e /fault ] || . /fault' /www/cgi-bin/*"""
"""Has every page begin with the script in $0, until that file is removed."""


def _reported(field: Harness) -> list[str]:
    problems = field.get("/swarmpy/v1/summary")["problems"].values()
    return [one["name"] for one in problems if one["kind"] == "replica"]


def _replicas(field: Harness) -> set[str]:
    return {task["ID"] for task in field.running(STEADY)}


@contextmanager
def _broken_replica(field: Harness, script: str) -> Iterator[str]:
    """Yield the ID of a replica, once it is reported and visitors avoid it. No other may be replaced."""
    route = Route(field, PAGE if any(field.containers([DATABASE]).values()) else "/")
    task = field.rng.choice(sorted(field.running(STEADY), key=lambda one: one["Slot"]))
    healthy = _replicas(field) - {task["ID"]}
    swarmpy = field.cluster.swarmpy
    with floating_address(field.cluster, field.worker()):
        swarmpy("exec", task["ID"], "sh", "-c", INJECT, script)
        field.strike()
        with with_undo(lambda: swarmpy("exec", task["ID"], "rm", "/fault", check=False)):
            wait_until(lambda: _reported(field), WAIT_TIMEOUT, "the replica is a problem")
            field.figures["failing replica reported"] = time.monotonic() - field.struck_at
            assert [name.split()[0] for name in _reported(field)] == [f"{STEADY}.{task['Slot']}"]
            time.sleep(max(0.0, field.struck_at + STEERING_TIME - time.monotonic()))
            visit(field, route)
            yield task["ID"]
            field.repair()
        wait_until(lambda: not _reported(field), WAIT_TIMEOUT, "the problem ends")
    assert healthy <= _replicas(field), "a healthy replica was replaced"


@case("replica-errors", FAMILY, needs=("keepalived",), keeps_database=True)
def replica_errors(field: Harness) -> None:
    """One replica answers 500, until it is replaced."""
    with _broken_replica(field, ERROR) as task:
        wait_until(lambda: task not in _replicas(field), 2 * WAIT_TIMEOUT, "the replica is replaced")


@case("replica-hangs", FAMILY, needs=("keepalived",), keeps_database=True)
def replica_hangs(field: Harness) -> None:
    """One replica accepts requests and answers none. It recovers before it would be replaced."""
    with _broken_replica(field, HANG) as task:
        assert task in _replicas(field), "the replica may only have been busy"
