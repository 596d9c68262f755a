"""The variables in real containers, from a deployment by hand to a change after a rollback."""

from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

COMPOSE = f"""\
services:
  backend:
    image: {WEB_1}
    env_file: [.env]
    environment: [COMMIT=$SWARMPY_COMMIT, 'NEEDED=${{APP:?}}', 'MODE=${{SIGNUP:-open}}']
    stop_grace_period: 1s
    deploy: {{update_config: {{monitor: 1s}}, rollback_config: {{monitor: 1s}}}}
"""


@pytest.mark.parametrize("site", [1], indirect=True)
def test_the_given_variables_are_the_ones_that_run(site: Site, tmp_path: Path) -> None:
    def env(stack: str = "shop") -> set[str]:
        return set(site.run("exec", f"{stack}_backend", "env").splitlines())

    def file(text: str) -> tuple[str, str]:
        (tmp_path / "given.env").write_text(text)
        return "--env-file", str(tmp_path / "given.env")

    first = site.project.push("First", {"compose.yaml": COMPOSE, ".env": "KEY=changethis\nSIGNUP=closed\n"})
    production = file("KEY=real-secret\nAPP=backend\n")
    said = site.run("stack", "deploy", "-c", str(site.project.work / "compose.yaml"), *production, "shop")
    assert "overrules --env-file for KEY" in said
    site.follow("shop", *production)
    assert env() >= {"KEY=changethis", "MODE=open", f"COMMIT={first}"}
    assert "stored values of KEY are not applied" in site.run("stack", "build-log", "shop")
    assert "shop_backend" in site.run("stack", "env", "ls", "shop")
    assert "***" not in site.run("stack", "env", "set", "--use-stored", "shop")
    assert "KEY=real-secret" in env()

    assert "(KEY)" in site.run("stack", "follow", *file("APP=other\n"), "shop", status=1)
    assert "Nothing was stored" in site.run("stack", "env", "unset", "shop", "APP", status=1)
    listed = site.rows("stack", "env", "ls", "--reveal", "shop")
    assert {row["Name"]: row["Value"] for row in listed} == {"KEY": "real-secret", "APP": "backend"}

    second = site.project.push("Second", {"compose.yaml": COMPOSE.replace("[.env]", "[.env, backend/.env]")})
    assert "--path backend/.env" in site.ended("shop", second, "failed")
    site.run("stack", "env", "set", "--path", "backend/.env", *file("TOKEN='a $b'\n"), "shop")
    site.run("stack", "follow", "shop")
    assert env() >= {"TOKEN=a $b", f"COMMIT={second}"}
    site.run("stack", "rollback", "shop")
    site.run("stack", "env", "set", "shop", "SIGNUP=invited")

    site.run("stack", "follow", "--previews", "cart", "--preview-domain", "preview.test", "shop")
    branch = site.project.push("Cart", {"compose.yaml": COMPOSE}, "cart")
    wait_until(lambda: len(site.rows("stack", "ls")) == 2, 60, "the preview is listed")
    [preview] = [row["Name"] for row in site.rows("stack", "ls") if row["Name"] != "shop"]
    site.ended(preview, branch, "failed")
    site.run("stack", "env", "set", "--previews", "shop", "APP=cart", "KEY=for-previews")
    assert env(preview) >= {"KEY=for-previews", "MODE=open"}
    assert env() >= {"KEY=real-secret", "MODE=invited", f"COMMIT={first}"}
