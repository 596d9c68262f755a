"""A real cluster for end-to-end tests. Tests share it until one damages it; the next test gets a new one.

A test that kills, partitions or reconfigures a node is marked `destructive`. What it leaves behind (a new leader, a
node's grace period, drift reports) could change the result of a later test, and so could a test that failed half-way.
"""

import os
from collections.abc import Generator, Iterator

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster

_FAILED = pytest.StashKey[bool]()
LOG_LINES = 30


class ReusableCluster:
    """At most one lab, created on first use."""

    def __init__(self) -> None:
        self.current: Cluster | None = None

    def get(self) -> Cluster:
        if self.current is None:
            self.current = Cluster(labs.up(f"e2e-{os.getpid()}", print, managers=3, workers=2, owned=True))
        return self.current

    def discard(self) -> None:
        cluster, self.current = self.current, None
        if cluster is not None:
            labs.down(cluster.lab.name, print)


@pytest.fixture(scope="session")
def reusable_cluster() -> Iterator[ReusableCluster]:
    reusable = ReusableCluster()
    yield reusable
    reusable.discard()


@pytest.fixture
def cluster(reusable_cluster: ReusableCluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three managers and two workers, all Ready, with no services, no pushed images and no networks but `ingress`."""
    assert request.node.get_closest_marker("lab"), (
        "mark this test `lab`, or it runs beside the parallel tests"
    )
    made = reusable_cluster.get()
    made.destructive = request.node.get_closest_marker("destructive") is not None
    yield made
    if made.destructive or request.node.stash.get(_FAILED, False):
        reusable_cluster.discard()
        return
    try:
        made.clean_up()
    except BaseException:
        reusable_cluster.discard()
        raise


@pytest.fixture
def patience_with_nodes(cluster: Cluster) -> Iterator[None]:
    """Keep a slow daemon start on a busy host from getting its node's tasks rescheduled."""
    with cluster.long_heartbeat_period():
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Function) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Remember a failure for the `cluster` fixture, and add the end of each daemon's log to its report."""
    report = yield
    used = getattr(item, "funcargs", {}).get("cluster")
    if report.failed and report.when != "teardown" and isinstance(used, Cluster):
        item.stash[_FAILED] = True
        lab = used.lab
        for node in lab.members:
            lines = nodes.log_path(lab, node, "daemon").read_text(errors="replace").splitlines()
            report.sections.append((f"daemon log of {node.name}", "\n".join(lines[-LOG_LINES:])))
    return report
