"""An operator's changes and rollback outlast real pushes and changes of variables."""

from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

ROUTE = "shop.test,port=80,tls=off"
OVERRIDES = "shop_report suspended, shop.test in maintenance, shop_worker scaled to 0"


def compose(version: str) -> dict[str, str]:
    common = f"image: '{WEB_1}', stop_grace_period: 1s"
    app = f"{common}, environment: [CODE={version}]"
    fast = "update_config: {monitor: 1s}"
    text = f"""\
services:
  web: {{{app}, deploy: {{{fast}, labels: {{io.swarmpy.routes: '{ROUTE}'}}}}}}
  worker: {{{app}, deploy: {{{fast}}}}}
  server: {{{app}, restart: 'no', deploy: {{{fast}}}}}
  migrate: {{{app}, restart: 'no', env_file: [.env], entrypoint: ['true']}}
  report: {{{app}, deploy: {{mode: replicated-job, labels: {{io.swarmpy.schedule: '0 3 1 6 *'}}}}}}
  db: {{{common}, env_file: [.env], volumes: ['data:/var/lib/postgresql/data'], deploy: {{{fast}}}}}
volumes: {{data: {{}}}}
"""
    return {"compose.yaml": text}


@pytest.mark.parametrize("site", [1], indirect=True)
def test_what_an_operator_did_stays_done(site: Site, tmp_path: Path) -> None:
    def variables(port: int) -> tuple[str, str]:
        (tmp_path / "prod.env").write_text(f"SMTP_PORT={port}\n")
        return "--env-file", str(tmp_path / "prod.env")

    def check(version: str) -> None:
        for name in ("shop_web", "shop_server"):
            assert f"CODE={version}" in site.run("exec", name, "env")
        assert [row["Overrides"] for row in site.rows("stack", "ls")] == [OVERRIDES]
        address = site.cluster.lab.node("m1").address
        assert " 503 " in site.curl("-i", "-H", "Host: shop.test", f"http://{address}/")

    site.project.push("Good", compose("good"))
    site.run("grant", "add", "shop", "host=shop.test")
    site.follow("shop", *variables(25))
    assert "next commit reverts" in site.run("service", "update", "-d", "--label-add", "a=b", "shop_db")
    log = site.ended("shop", site.project.push("Bad", compose("bad")), "succeeded")
    assert "reverts the manual change of deploy.labels[a]" in log

    said = site.run("service", "update", "-d", "--route-add", f"{ROUTE},maintenance=true", "shop_web")
    said += site.run("service", "update", "-d", "--schedule-suspend", "true", "shop_report")
    said += site.cluster.docker("service", "scale", "-d", "shop_worker=0", node="m1").stderr
    said += site.ended("shop", site.project.push("README", {"README.md": "Hello"}), "succeeded")
    assert "reverts" not in said
    check("bad")

    migrations = site.run("service", "ps", "-q", "shop_migrate")
    site.run("stack", "rollback", "shop")
    check("good")
    assert "restarts for the change of SMTP_PORT" in site.run("stack", "follow", *variables(587), "shop")
    site.run("stack", "follow", "--build-memory", "1g", "shop")
    check("good")
    assert site.run("service", "ps", "-q", "shop_migrate") == migrations

    assert "next commit reverts" in site.run("service", "rm", "shop_server")
    assert "reverts its manual removal" in site.run("stack", "follow", "shop")
    check("bad")
    assert "reverts" not in site.run("service", "scale", "shop_worker=1")
    assert "shop_worker" not in site.run("stack", "ls")
    by_hand = ("-c", str(site.project.work / "compose.yaml"), "--plan", "shop")
    (site.project.work / ".env").write_text("SMTP_PORT=26\n")
    plan = site.run("stack", "deploy", *by_hand)
    assert "next commit replaces this deployment" in plan
    assert "restarts for the change of SMTP_PORT" in plan
