"""What real daemons do in an idle minute: task steps, jobs for threads, Engine calls and started processes.

The budgets are for the quietest of a few minutes, because a busy host can cause retries.
"""

import json
import os
import sys
import time
from pathlib import Path

import pytest

from swarmpy.lab import cluster as lab_cluster
from swarmpy.lab import lab as labs
from tests.bench import accounted
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(900)]

PLAIN = {"steps": 1080, "jobs": 170, "engine": 24, "processes": 0}
ROUTED = {"steps": 2700, "jobs": 255, "engine": 36, "processes": 0}
LEADER_STEPS = 780
"""What the only manager may do in addition."""
COMPARE = """
import asyncio, json
from swarmpy.adapters.docker import DockerEngine
from swarmpy.features.history.adapter.usage import CgroupUsage

async def main():
    engine = DockerEngine("unix:///run/docker.sock")
    one = (await engine.containers([]))[0]
    readings = await engine.usage(one.id), (await CgroupUsage().read({one.id: one.pid}))[one.id]
    print(json.dumps([[reading.cpu_time, reading.memory_bytes] for reading in readings]))
    await engine.close()

asyncio.run(main())
"""


@pytest.fixture
def counted(tmp_path: Path):
    lab = labs.up(
        f"idle-{os.getpid()}",
        print,
        managers=1,
        workers=1,
        with_cluster=False,
        balancer="nftables",
        owned=True,
    )
    try:
        lab_cluster.bootstrap(lab, print, wrapper=accounted.wrapper(tmp_path))
        yield Cluster(lab)
    finally:
        labs.down(lab.name, print)


def excess_in_a_minute(cluster: Cluster, folder: Path, budgets: dict[str, int]) -> list[str]:
    started = time.monotonic()
    accounted.collect(cluster.lab, folder)
    time.sleep(60)
    accounts = accounted.collect(cluster.lab, folder)
    minutes = (time.monotonic() - started) / 60
    found = []
    for node, account in accounts.items():
        assert all(account[kind] for kind in ("steps", "jobs", "engine")), "the counters are not connected"
        for kind, budget in budgets.items():
            extra = LEADER_STEPS if (node, kind) == ("m1", "steps") else 0
            rate = sum(account[kind].values()) / minutes
            print(f"{node}: {kind}: {rate:.0f} of {budget + extra}")
            if rate > budget + extra:
                found.append(f"{node}: {kind}: {account[kind]}")
    return found


def check(cluster: Cluster, folder: Path, budgets: dict[str, int]) -> None:
    time.sleep(20)  # the work that follows a start
    for _ in range(3):
        if not (excess := excess_in_a_minute(cluster, folder, budgets)):
            return
    pytest.fail("\n".join(excess))


def test_an_idle_minute_stays_in_its_budget(counted: Cluster, tmp_path: Path) -> None:
    counted.create("idle", "--replicas=6", image="registry:5000/sleeper:latest")
    counted.wait_running("idle", 6, seconds=120)
    check(counted, tmp_path, PLAIN)
    engine, kernel = json.loads(counted.exec_on("w1", sys.executable, "-c", COMPARE).stdout)
    assert kernel[0] == pytest.approx(engine[0], rel=0.2)
    assert kernel[1] == pytest.approx(engine[1], abs=1 << 19)  # the kernel charges in batches
    counted.create("site", "--replicas=2", "--route=site.test,tls=internal")
    counted.wait_running("site", 2, seconds=120)
    check(counted, tmp_path, ROUTED)
