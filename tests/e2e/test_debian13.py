"""The features that depend most on the Engine's version, on Debian 13's Engine with buildx."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.lab, pytest.mark.debian13]

STACK = """
services:
  app:
    build: .
    volumes: [data:/data]
    stop_grace_period: 1s
    deploy:
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 1ms}
volumes:
  data:
"""
DOCKERFILE = """
FROM sleeper
RUN --mount=type=bind,target=/context cp /context/version /version
"""
"""The classic builder refuses `--mount`."""


def test_the_lab_runs_the_unpacked_programs(debian13_cluster: Cluster, debian13_env: dict[str, str]) -> None:
    cluster = debian13_cluster
    versions = cluster.swarmpy("node", "ls", "--format", "{{.EngineVersion}}").stdout.split()
    assert [version.split(".")[0] for version in versions] == ["26"] * 3
    for words in (["--version"], ["buildx", "version"], ["compose", "version"]):
        expected = subprocess.check_output(["docker", *words], env=debian13_env, text=True)
        assert cluster.exec_on("w1", "docker", *words).stdout == expected


def test_build_push_exec_stats_and_volume_move(debian13_cluster: Cluster, tmp_path: Path) -> None:
    cluster = debian13_cluster
    for name, text in {"compose.yaml": STACK, "Dockerfile": DOCKERFILE, "version": "1"}.items():
        (tmp_path / name).write_text(text)
    cluster.swarmpy("stack", "deploy", "--build", "-c", str(tmp_path / "compose.yaml"), "s", seconds=120)
    (task,) = cluster.tasks("s_app")
    container = f"{task['Name']}.{task['ID']}"
    cluster.docker("exec", container, "cp", "/version", "/data/first")

    usage = json.loads(cluster.swarmpy("stats", "--no-stream", "--format", "json", "s_app").stdout)
    assert (usage["Node"], usage["CPUPerc"][-1]) == (task["Node"], "%")
    assert re.match(r"[1-9][\d.]*[KM]iB", usage["MemUsage"])

    (tmp_path / "version").write_text("2")
    cluster.engine("buildx", "build", "-q", "-t", "app:2", str(tmp_path), node="m1")
    cluster.swarmpy("image", "push", "app:2")
    cluster.swarmpy("service", "update", "--image", "app:2", "s_app")

    (other,) = set(cluster.workers) - {task["Node"]}
    cluster.swarmpy("volume", "move", "s_data", "--to", other, seconds=120)
    assert [row["Node"] for row in cluster.wait_running("s_app", 1)] == [other]
    assert cluster.swarmpy("exec", "s_app", "cat", "/data/first", "/version").stdout == "12"
