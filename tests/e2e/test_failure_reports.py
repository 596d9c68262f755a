"""Failing tasks, rollbacks and ineffective edits are reported, against a real cluster."""

import json
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(180)]

BUSYBOX = "registry:5000/busybox"
IDLE = ("sh", "-c", "trap exit TERM; while :; do sleep 1 & wait; done")


def explanation_with(cluster: Cluster, service: str, *parts: str) -> str:
    seen = [""]

    def matches() -> bool:
        seen[0] = cluster.swarmpy("explain", service).stdout
        return all(part in seen[0] for part in parts)

    try:
        wait_until(matches, 40, f"explain shows {parts}")
    finally:
        print(seen[0])
    return seen[0]


def test_crash_loop_is_explained_with_its_logs(cluster: Cluster) -> None:
    cluster.create("c", image=BUSYBOX, command=("sh", "-c", r"printf 'no \033[2Jdatabase\n'; exit 3"))
    text = explanation_with(
        cluster, "c", "crash loop: failed", "times, last exit code 3", r"| no \x1b[2Jdatabase"
    )
    assert "converged" not in text


def test_quiet_update_reports_its_rollback(cluster: Cluster) -> None:
    flags = ("--update-failure-action", "rollback", "--update-monitor", "2s", "--rollback-monitor", "1s")
    cluster.create("r", *flags, "-e", "DEBUG=1", image=BUSYBOX, command=IDLE)
    cluster.wait_running("r", 1)
    edits = ("--env-rm", "DEBUG=1", "--args", "sh -c 'echo bad config; exit 3'")
    done = cluster.swarmpy("service", "update", "-q", "--fail-on-rollback", *edits, "r", check=False)
    print(done.stderr)
    assert (done.returncode, done.stdout) == (1, "r\n")
    assert "use --env-rm DEBUG" in done.stderr
    assert "it was rolled back" in done.stderr
    assert "non-zero exit (3)" in done.stderr or "exit code 3" in done.stderr
    assert "| bad config" in done.stderr
    explanation_with(cluster, "r", "the last update failed and was rolled back")


@pytest.mark.full
def test_health_check_and_start_errors_are_explained(cluster: Cluster) -> None:
    check = ("--health-cmd", "echo db is away; false", "--health-interval", "1s", "--health-retries", "1")
    cluster.create("sick", *check, image=BUSYBOX, command=IDLE)
    cluster.create("absent", image=BUSYBOX, command=("/no/such/program",))
    cluster.create("tty", "--tty", image=BUSYBOX, command=("sh", "-c", "echo on a terminal; exit 4"))
    explanation_with(cluster, "sick", "unhealthy container: health check output: db is away")
    explanation_with(cluster, "absent", "failed", "/no/such/program: no such file or directory")
    explanation_with(cluster, "tty", "last exit code 4", "| on a terminal\n")


@pytest.mark.full
@pytest.mark.parametrize("script", ["sleep 1", "true"])
def test_update_that_continues_without_a_stable_task_fails(cluster: Cluster, script: str) -> None:
    """If no new task is seen running, the old one stays and the cluster keeps retrying."""
    flags = ("--update-failure-action", "continue", "--update-order", "start-first", "--update-monitor", "3s")
    cluster.create("k", *flags, image=BUSYBOX, command=IDLE)
    cluster.wait_running("k", 1)
    args = f"sh -c 'echo oops; {script}; exit 3'"
    done = cluster.swarmpy("service", "update", "--args", args, "k", check=False, seconds=90)
    print(done.stdout, done.stderr)
    assert done.returncode == 1
    assert "service k: failed 1 time, last exit code 3" in done.stderr
    assert "| oops" in done.stderr
    assert "service k did not converge" in done.stderr


@pytest.mark.full
def test_stack_deploy_shows_the_cause(cluster: Cluster, tmp_path: Path) -> None:
    service = {
        "image": BUSYBOX,
        "command": ["sh", "-c", "echo no database; exit 3"],
        "deploy": {"restart_policy": {"delay": "1s", "max_attempts": 1}},
    }
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"app": service}}))
    try:
        done = cluster.swarmpy("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "s", check=False)
    finally:
        cluster.swarmpy("stack", "rm", "s")
    print(done.stdout, done.stderr)
    assert done.returncode == 1
    assert "last exit code 3" in done.stdout + done.stderr
    assert "| no database" in done.stderr
