"""With default settings and no health check, releases, scaling and drains fail no request.

Django's one setting says that two versions can share its uploads.

SWARMPY_STEPS=crash,drain pytest tests/applications -k node -s     some steps of one application
"""

import os
from pathlib import Path

import pytest

from tests.applications import catalog
from tests.applications.deployment import STACK, deployed
from tests.applications.steps import STEPS
from tests.e2e.cluster import Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.applications, pytest.mark.timeout(600)]

PLANS = {
    "django": "good,migration,crash,errors,write_errors,slow,rollback,drain,scale,drain",
    "node": "migration,crash,errors,write_errors,atomic,slow,rollback,drain,scale,drain",
    "php": "migration,crash,errors,drain,slow,scale,crash,write_errors,slow,rollback,drain",
}
"""From `scale` on there are three replicas. Only PHP's are on different nodes, and only Node.js is a single writer."""


@pytest.mark.timeout(1500)
@pytest.mark.parametrize("application", catalog.ALL, ids=lambda application: application.name)
def test_no_request_fails(
    three_nodes: Cluster, application: catalog.Application, tmp_path: Path, subtests: pytest.Subtests
) -> None:
    steps = [STEPS[name] for name in os.environ.get("SWARMPY_STEPS", PLANS[application.name]).split(",")]
    with deployed(three_nodes, application, tmp_path) as deployment:
        for step in steps:
            with subtests.test(step.__name__), deployment.step(step.__name__):
                step(deployment)
        deployment.assert_nothing_lost()


def test_no_bad_release_succeeds_after_a_paused_one(three_nodes: Cluster, tmp_path: Path) -> None:
    """The site is down from the first release on, because a single writer without a checkpoint pauses."""

    def answers_with_errors() -> bool:
        return bool(deployment.tasks()) and all(one.status == 500 for one in deployment.client.get("/"))

    application = catalog.NODE
    three_nodes.swarmpy("swarm", "update", "--task-history-limit", "1")
    with deployed(three_nodes, application, tmp_path) as deployment:
        label = "    deploy:\n      labels: {io.swarmpy.checkpoint: 'false'}\n"
        deployment.edit(catalog.Edit("compose.yaml", "  web:\n", label))
        assert "paused" in deployment.release_bad(application.crash)
        assert "status 500" in deployment.release_bad(application.errors)
        wait_until(answers_with_errors, 90, "the paused release has been restarted")
        with deployment.edited(application.errors):
            assert "stays paused" in deployment.deploy(status=1)
        output = deployment.release_bad(application.write_errors)
        assert "requests failed" in output
        assert f"run 'swarmpy stack rollback {STACK}'" in output
        deployment.swarmpy("stack", "rollback", STACK)
        deployment.assert_serves()
        deployment.assert_nothing_lost()
        history = deployment.swarmpy("stack", "history", "--format", "{{.State}}", STACK).split()
        assert history == ["succeeded", *["failed"] * (len(history) - 2), "succeeded"]


def test_stack_deploy_is_judged_by_the_route_in_front(three_nodes: Cluster, tmp_path: Path) -> None:
    """The application is rolled back. A database's new image stays until the advised command is run."""
    application = catalog.NGINX_GUNICORN
    with deployed(three_nodes, application, tmp_path) as deployment:
        assert "rolled back because GET shop.test/ got status 500" in deployment.release_bad(
            application.errors
        )
        wait_until(lambda: not any(one.failed for one in deployment.client.get("/")), 60, "the site is back")

        three_nodes.engine("tag", "redis:7", "registry:5000/library/redis:7.2", node="m1")
        three_nodes.engine("push", "-q", "registry:5000/library/redis:7.2", node="m1")
        upgrade = catalog.Edit("compose.yaml", "redis:7", ".2\n    command: redis-server --requirepass new")
        assert f"except for {STACK}_redis" in deployment.release_bad(upgrade, "--atomic")
        assert "redis:7.2" in deployment.swarmpy("service", "ls")
        advice = f"stack rollback --to 1 {STACK}"
        assert advice in deployment.swarmpy("service", "inspect", "--pretty", f"{STACK}_redis")
        deployment.swarmpy(*advice.split())
        deployment.collect()
        with deployment.step("rolled back"):
            deployment.assert_serves()
        deployment.assert_nothing_lost()
