"""`swarmpy stats` against real containers."""

import json

import pytest

from tests.e2e.cluster import Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

BUSY = ("sh", "-c", "head -c 8000000 /dev/zero >/dev/shm/held; while :; do :; done")


def test_stats_shows_the_tasks_of_other_nodes(cluster: Cluster) -> None:
    limits = ("--limit-cpu", "0.05", "--limit-memory", "32M", "--stop-grace-period", "0s")
    cluster.create("busy", *limits, "--constraint", "node.hostname==w1", command=BUSY)
    cluster.create("idle", "--constraint", "node.hostname==w2")
    cluster.wait_running("busy", 1)
    cluster.wait_running("idle", 1)
    rows: dict[str, dict[str, str]] = {}

    def loaded() -> bool:
        lines = cluster.swarmpy("stats", "--no-stream", "--format", "json", node="m2").stdout.splitlines()
        rows.update({row["Name"]: row for row in map(json.loads, lines)})
        percent = {name: float(row["CPUPerc"].rstrip("%")) for name, row in rows.items()}
        return (
            len(rows) == 2
            and percent["idle.1"] < 1 < percent["busy.1"] < 8
            and 23 < float(rows["busy.1"]["MemPerc"].rstrip("%")) < 40
        )

    wait_until(loaded, 45, "the samples show the load")
    assert [rows["busy.1"][key] for key in ("Node", "CPULimit")] == ["w1", "5%"]
    assert [rows["idle.1"][key] for key in ("Node", "CPULimit", "MemPerc")] == ["w2", "-", "-"]
    assert "busy" not in cluster.swarmpy("stats", "--no-stream", "idle").stdout
    assert "no service or task nothing found" in cluster.swarmpy("stats", "nothing", check=False).stderr
