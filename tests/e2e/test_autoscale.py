"""Autoscaling under real CPU load, and its interplay with both CLIs."""

import json
import time
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(280)]

STACK = """
services:
  work:
    image: registry:5000/web:1
    command: [sh, -c, "while [ -e /load/on ]; do :; done; exec sleep 1000"]
    stop_grace_period: 0s
    volumes: ["{directory}:/load:ro"]
    deploy:
      replicas: 1
      labels:
        io.swarmpy.autoscale: min=1,max=3,cpu=20,window=10s
      resources:
        limits: {{cpus: "0.05"}}
"""


def replicas(cluster: Cluster, service: str) -> int:
    template = "{{.Spec.Mode.Replicated.Replicas}}"
    return int(cluster.swarmpy("service", "inspect", "--format", template, service).stdout)


def test_flag_sets_the_bounds_and_takes_over_the_count(cluster: Cluster) -> None:
    cluster.create("web", "--autoscale", "min=2,max=4,cpu=70")
    assert "is autoscaled" in cluster.swarmpy("service", "scale", "web=3", check=False).stderr
    assert (
        "is autoscaled" in cluster.swarmpy("service", "update", "--replicas", "3", "web", check=False).stderr
    )
    assert "is autoscaled" in cluster.docker("service", "scale", "-d", "web=3", check=False).stderr
    assert "autoscaling between 2 and 4 replicas" in cluster.swarmpy("explain", "web").stdout
    cluster.swarmpy("service", "update", "-d", "--autoscale", "none", "--replicas", "1", "web")
    assert replicas(cluster, "web") == 1


@pytest.mark.full
@pytest.mark.usefixtures("patience_with_nodes")
def test_count_follows_the_load_and_survives_a_redeploy(cluster: Cluster, tmp_path: Path) -> None:
    started, switch, file = int(time.time()), tmp_path / "on", tmp_path / "stack.yaml"
    switch.touch()
    file.write_text(STACK.format(directory=tmp_path))
    cluster.swarmpy("stack", "deploy", "-c", str(file), "app", seconds=90)
    cluster.wait_running("app_work", 3, seconds=60)
    plan = cluster.swarmpy("stack", "deploy", "--plan", "-c", str(file), "app").stdout
    assert "0 to update" in plan
    cluster.docker("stack", "deploy", "-c", str(file), "app")
    assert replicas(cluster, "app_work") == 3
    switch.unlink()
    wait_until(lambda: replicas(cluster, "app_work") == 1, 90, "the idle service is scaled down")
    explanation = cluster.swarmpy("explain", "app_work", node="m2").stdout
    assert "at the peak of the window, cpu averaged" in explanation
    period = ("--since", str(started), "--until", str(int(time.time()) + 1))
    lines = cluster.docker("events", *period, "--filter", "event=autoscale", "--format", "{{json .}}").stdout
    counts = [json.loads(line)["Actor"]["Attributes"].get("replicas.new") for line in lines.splitlines()]
    assert [count for count in counts if count][-1] == "1"
    assert "3" in counts
    cluster.swarmpy("stack", "rm", "app")
