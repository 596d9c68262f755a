"""What a user does to an application. Each step begins and ends with a good release that serves."""

import re
from collections.abc import Callable

from tests.applications.catalog import Edit
from tests.applications.client import HOST, text_of
from tests.applications.deployment import STACK, WEB, Deployment

_DEPLOY = Edit("compose.yaml", "  web:\n", "    deploy:\n")
_THREE_REPLICAS = Edit("compose.yaml", _DEPLOY.text, "      replicas: 3\n")


def good(deployment: Deployment) -> None:
    assert f"https://{HOST}" in deployment.release_good()
    history = deployment.cluster.swarmpy("stack", "history", "--format", "{{.State}}", STACK).stdout
    assert history.split()[-1] == "succeeded"


def migration(deployment: Deployment) -> None:
    deployment.edit(*deployment.application.migration)
    deployment.schema += 1
    deployment.release_good()


def crash(deployment: Deployment) -> None:
    output = _release_that_never_serves(deployment, deployment.application.crash)
    assert "Last log lines" in output


def errors(deployment: Deployment) -> None:
    assert "status 500" in _release_that_never_serves(deployment, deployment.application.errors)


def write_errors(deployment: Deployment) -> None:
    """It passes the readiness probe, so only the traffic shows the fault."""
    output = deployment.release_bad(deployment.application.write_errors)
    _recover(deployment, output)
    assert re.search(r"\d+ of \d+ requests failed", output)
    assert not re.search("last failure|a task failed", output), "an earlier release's task is blamed"


def atomic(deployment: Deployment) -> None:
    """With `--atomic`, even the single writer of a volume is rolled back."""
    deployment.release_bad(deployment.application.crash, "--atomic")
    deployment.assert_serves()


def slow(deployment: Deployment) -> None:
    with deployment.edited(deployment.application.slow_start):
        deployment.release_good()


def scale(deployment: Deployment) -> None:
    """A single writer is refused by hand, and scales by its file."""
    if _is_single_writer(deployment):
        before = deployment.tasks()
        refusal = deployment.swarmpy("service", "scale", f"{WEB}=3", status=1)
        assert "shared" in refusal
        assert "preferred" not in refusal
        assert deployment.tasks() == before
    if _DEPLOY.text not in _compose_file(deployment):
        deployment.edit(_DEPLOY)
    deployment.edit(_THREE_REPLICAS)
    deployment.release_good()
    nodes = list(deployment.tasks().values())
    assert len(nodes) == 3
    if deployment.application.single_writer or deployment.application.has_worker:
        assert len(set(nodes)) == 1, "replicas that share a volume run on its node"


def rollback(deployment: Deployment) -> None:
    """Return from one good release to the one before it."""
    if len(deployment.good_releases) == 1 or deployment.last_release_failed:
        deployment.release_good()
    deployment.swarmpy("stack", "rollback", STACK)
    deployment.good_releases.append(deployment.good_releases[-2])
    deployment.assert_serves()


def drain(deployment: Deployment) -> None:
    """Drain each node in turn."""
    cluster, replicas = deployment.cluster, len(deployment.tasks())
    for node in cluster.managers + cluster.workers:
        with deployment.databases_may_restart():
            deployment.swarmpy("node", "update", "--availability", "drain", "--wait", node)
            deployment.assert_serves()
        assert len(deployment.tasks()) == replicas
        assert not cluster.engine("ps", "-q", "--filter", "label=com.docker.swarm.task.id", node=node).stdout
        deployment.swarmpy("node", "update", "--availability", "active", node)


def slow_behind(deployment: Deployment) -> None:
    """nginx keeps running, and serves the new release's static files and the uploads."""
    front = deployment.tasks("front")
    slow(deployment)
    assert deployment.tasks("front") == front
    assert {one.body for one in deployment.client.get("/static/RELEASE")} == {deployment.good_releases[-1]}
    assert {one.body for one in deployment.client.get("/uploads/note-0")} == {text_of("note-0")}


def write_errors_behind(deployment: Deployment) -> None:
    assert re.search(
        r"\d+ of \d+ requests failed", deployment.release_bad(deployment.application.write_errors)
    )
    deployment.assert_serves()


def drain_database(deployment: Deployment) -> None:
    """Unlike in `drain`, no error is excused, because the routed service requires the database."""
    [node] = deployment.tasks("db").values()
    deployment.swarmpy("node", "update", "--availability", "drain", "--wait", node)
    deployment.assert_serves()
    assert node not in deployment.tasks("db").values()
    deployment.swarmpy("node", "update", "--availability", "active", node)


def _release_that_never_serves(deployment: Deployment, edit: Edit) -> str:
    """Unless they must make room on a volume, the good tasks and their connections are left alone."""
    before, single_writer = deployment.tasks(), _is_single_writer(deployment)
    output = deployment.release_bad(edit)
    assert re.search("rolled back|rollback completed", output)
    deployment.assert_serves()
    if single_writer:
        assert "its data was put back too" in output
    else:
        assert deployment.tasks() == before
        closed = {one.closed_release for one in deployment.steps[-1].exchanges}
        assert deployment.good_releases[-1] not in closed, "a connection to the good release was closed"
    return output


def _recover(deployment: Deployment, output: str) -> None:
    """A release that served has removed itself. A single writer's is paused, and names the command to run."""
    if _is_single_writer(deployment) and deployment.is_atomic:
        assert f"swarmpy service restore {WEB}" in output
    elif _is_single_writer(deployment):
        assert "paused" in output
        advice = re.search(r"can still read that data, run 'swarmpy (.+?)'", output)
        assert advice, "the output names no command"
        deployment.swarmpy(*advice[1].split())
    else:
        assert re.search("rolled back|rollback completed", output)
    deployment.assert_serves()


def _is_single_writer(deployment: Deployment) -> bool:
    return deployment.application.single_writer and _THREE_REPLICAS.text not in _compose_file(deployment)


def _compose_file(deployment: Deployment) -> str:
    return (deployment.project / "compose.yaml").read_text()


STEPS: dict[str, Callable[[Deployment], None]] = {
    step.__name__: step
    for step in (good, migration, crash, errors, write_errors, atomic, slow, scale, rollback, drain)
}
BEHIND_STEPS: dict[str, Callable[[Deployment], None]] = {
    "slow": slow_behind,
    "write_errors": write_errors_behind,
    "drain": drain_database,
}
"""For an application behind nginx."""
