"""Times the list of services on two lone managers with 300 and 3,000. The services have no tasks."""

import statistics
import time
from pathlib import Path

from msgspec.structs import replace

from swarmpy.model import ids
from tests.bench.interfaces.cluster import Cluster, fake_cluster
from tests.bench.results import number

ROUNDS, CALLS = 7, 15


def measure(folder: Path) -> list[str]:
    """Return a Markdown table. Runs of calls alternate between the managers, so that noise affects both alike."""
    lines = ["| Request | 300 services (ms) | 3,000 services (ms) | Ratio |", "|---|---|---|---|"]
    with fake_cluster(folder, ["m1"]) as small, fake_cluster(folder, ["w1"]) as large:
        fill(small, 300)
        fill(large, 3000)
        for path in ("/services", "/services?status=true"):
            times = [[run(cluster, path) for cluster in (small, large)] for _ in range(ROUNDS)]
            few, many = map(statistics.median, zip(*times, strict=True))
            lines.append(f"| `GET {path}` | {number(few)} | {number(many)} | {number(many / few)} |")
    return lines


def fill(cluster: Cluster, count: int) -> None:
    cluster.start(0)
    flags = (
        "--detach",
        "--no-resolve-image",
        "--replicas=0",
        *(f"--env=SETTING_{n}=value" for n in range(10)),
    )
    cluster.swarmpy("service", "create", "--name=first", *flags, "app")
    [first] = cluster.state().services
    copies = [
        replace(
            first, id=ids.derive_id(n), name=f"app{n}", spec=first.spec.replace("first", f"app{n}"),
            created_at=first.created_at - n,
        )
        for n in range(1, count)
    ]  # fmt: skip
    cluster.put(copies)


def run(cluster: Cluster, path: str) -> float:
    return statistics.median(milliseconds(cluster, path) for _ in range(CALLS))


def milliseconds(cluster: Cluster, path: str) -> float:
    started = time.perf_counter()
    with cluster.client._request("GET", path) as response:
        response.read()
    return 1000 * (time.perf_counter() - started)
