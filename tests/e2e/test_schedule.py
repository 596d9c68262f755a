"""Scheduled jobs and `service run` with real Engines and both CLIs."""

import json
import re
import time
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.stacks import BUSYBOX, deploy

pytestmark = [pytest.mark.lab, pytest.mark.timeout(280)]

STACK = """
services:
  tick:
    image: registry:5000/web:1
    command: [echo, tick]
    deploy:
      mode: global-job
      placement: {constraints: [node.role==worker]}
      labels:
        io.swarmpy.schedule: "* * * * *"
        io.swarmpy.schedule-timezone: Asia/Kolkata
"""


def runs(cluster: Cluster, service: str) -> list[dict[str, str]]:
    lines = cluster.swarmpy("service", "runs", "--format", "json", service).stdout.splitlines()
    return [json.loads(line) for line in lines]


def test_only_service_run_starts_an_idle_job(cluster: Cluster) -> None:
    flags = ("--mode", "replicated-job", "--restart-condition", "none", "--schedule", "0 0 29 2 *")
    command = ("sh", "-c", "echo code=${CODE:-0}; exit ${CODE:-0}")
    created = cluster.swarmpy("service", "create", "--name", "report", *flags, WEB_1, *command)
    assert "-02-29 00:00 UTC" in created.stdout + created.stderr
    cluster.docker("service", "update", "--env-add", "CODE=3", "report")
    assert runs(cluster, "report") == []
    failed = cluster.swarmpy("service", "run", "report", check=False)
    assert (failed.returncode, "non-zero exit (3)" in failed.stderr) == (1, True)
    assert "Last error:" in cluster.swarmpy("service", "inspect", "--pretty", "report").stdout
    cluster.swarmpy("service", "rollback", "report")
    assert "run 2 succeeded" in cluster.swarmpy("service", "run", "report").stdout
    assert [run["State"] for run in runs(cluster, "report")] == ["succeeded", "failed"]
    assert sorted(cluster.swarmpy("service", "logs", "--raw", "report").stdout.split()) == [
        "code=0",
        "code=3",
    ]
    cluster.swarmpy("service", "update", "--schedule-suspend", "true", "report")
    assert "last run succeeded, schedule suspended" in cluster.swarmpy("service", "ls").stdout


def deploy_daily_job(cluster: Cluster, folder: Path) -> None:
    """Deploy s_job, which is due within 80 s if its schedule is read in the zone that TZ names."""
    zone = "America/Los_Angeles"
    minute = datetime.fromtimestamp(time.time() + 80, ZoneInfo(zone))
    labels = {"io.swarmpy.schedule": f"{minute.minute} {minute.hour} * * *"}
    job = {"image": BUSYBOX, "command": "echo ran", "environment": {"TZ": zone}}
    job["deploy"] = {"mode": "replicated-job", "labels": labels}
    done = deploy(cluster, folder, {"services": {"job": job}})
    assert re.search(f"{zone}.*{minute:%H:%M}", done.stdout + done.stderr)


@pytest.mark.full
@pytest.mark.usefixtures("patience_with_nodes")
def test_stack_job_runs_on_the_minute(cluster: Cluster, tmp_path: Path) -> None:
    started, file = int(time.time()), tmp_path / "stack.yaml"
    file.write_text(STACK)
    deploy_daily_job(cluster, tmp_path)
    cluster.swarmpy("stack", "deploy", "-c", str(file), "app", seconds=90)
    cluster.swarmpy("service", "create", "--name", "once", "--mode", "replicated-job", WEB_1, "true")
    again = cluster.swarmpy("service", "run", "once")
    assert "job complete" in again.stdout + again.stderr
    wait_until(
        lambda: any(run["State"] == "succeeded" for run in runs(cluster, "app_tick")), 100, "a run succeeds"
    )
    assert runs(cluster, "app_tick")[-1]["Scheduled"].endswith(":00Z")
    assert "tick" in cluster.swarmpy("service", "logs", "--raw", "app_tick").stdout
    assert "0 to update" in cluster.swarmpy("stack", "deploy", "--plan", "-c", str(file), "app").stdout
    cluster.docker("stack", "deploy", "--detach=false", "-c", str(file), "app")
    assert "manual" not in [run["Scheduled"] for run in runs(cluster, "app_tick")]
    assert "IST: succeeded" in cluster.swarmpy("explain", "app_tick", node="m2").stdout
    period = ("--since", str(started), "--until", str(int(time.time()) + 1))
    assert "state=succeeded" in cluster.docker("events", *period, "--filter", "event=run").stdout
    wait_until(lambda: "ran" in cluster.swarmpy("service", "logs", "s_job").stdout, 120, "s_job has run")
    cluster.swarmpy("stack", "rm", "app", "s")
