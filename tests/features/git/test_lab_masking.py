"""Releases fail in each way on real Engines, and a marked value appears only where it is meant to."""

from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.images import log
from tests.e2e.outsider import Outsider
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

MARK = "Zq7marked"
COMPOSE = """\
secrets:
  key: {file: key.txt}
services:
  web:
    %s
    environment: [PW, POSTGRES_PASSWORD]
    labels: {note: "${PW}"}
    secrets: [key]
    stop_grace_period: 1s
    deploy:
      restart_policy: {condition: none}
      update_config: {monitor: 2s}
      rollback_config: {monitor: 1s}
"""
IMAGE = f"image: {WEB_1}\n    "
PRINT = "echo has ${PW} and $$(cat /run/secrets/key) in /var/lib/postgresql/data; exit 1"
PRINTED = "has *** and *** in /var/lib/postgresql/data"
FAILURES = {
    "the loader": (IMAGE + "init: ${PW}", '"***"'),
    "the build": ("build: {context: ., args: [PW]}", "built with ***"),
    "the command": (IMAGE + "command: PGPASSWORD=${PW} psql", "PGPASSWORD=***"),
    "the user": (IMAGE + "user: ${PW}", "user ***"),
    "a crash": (IMAGE + f"command: [sh, -c, '{PRINT}']", PRINTED),
    "the health check": (IMAGE + f"healthcheck: {{test: '{PRINT}', interval: 1s, retries: 1}}", "unhealthy"),
}
REPORTS = (
    *("stack history --no-trunc shop", "stack builds --format json shop", "stack ps --no-trunc shop"),
    *("stack diff shop 1 2", "stack ls", "explain shop_web", "explain --since 1h"),
    "events --since 1h --until 0s",
)


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_marked_value_stays_private(site: Site, tmp_path: Path) -> None:
    cluster = site.cluster
    site.run("swarm", "update", "--api-port", "2376")
    users = {role: Outsider(cluster, tmp_path, _token(site, role), "m1") for role in ("viewer", "deployer")}
    dockerfile = f"FROM {WEB_1}\nARG PW\nRUN echo built with $PW && false\n"
    site.project.push("First", {"compose.yaml": COMPOSE % IMAGE, "Dockerfile": dockerfile, "key.txt": "none"})
    (tmp_path / "prod.env").write_text(f"PW={MARK}-variable\nPOSTGRES_PASSWORD=postgres\n")
    (tmp_path / "key").write_text(f"{MARK}-file\n")
    previews = ("--previews", "cart", "--preview-domain", "preview.test")
    site.follow("shop", "--env-file", str(tmp_path / "prod.env"), *previews)
    store = ("stack", "env", "set", "--path", "key.txt", "--value-file", str(tmp_path / "key"), "shop")
    outputs = {"the change": users["deployer"].swarmpy(*store).stdout}
    assert f"{MARK}-file" in site.run("exec", "shop_web", "cat", "/run/secrets/key")

    for name, (text, expected) in FAILURES.items():
        commit = site.project.push(name, {"compose.yaml": COMPOSE % text})
        outputs[name] = site.ended("shop", commit, "failed") + site.run("stack", "ps", "--no-trunc", "shop")
        assert expected in outputs[name], name
        wait_until(lambda: site.rows("stack", "history", "shop")[-1]["State"] != "running", 60, "it is back")
    site.notified("PGPASSWORD=***")

    site.project.push(
        "Cart", {"compose.yaml": COMPOSE % (IMAGE + "command: sh -c 'echo hello; sleep 999'")}, "cart"
    )
    wait_until(lambda: len(site.rows("stack", "ls")) == 2, 60, "the preview is listed")
    [preview] = [row["Name"] for row in site.rows("stack", "ls") if row["Name"] != "shop"]
    users["deployer"].swarmpy(
        "stack", "env", "set", "--no-deploy", "--previews", "shop", "PW=", "POSTGRES_PASSWORD="
    )
    users["deployer"].swarmpy("stack", "env", "set", "--no-deploy", "--previews", *store[3:])
    assert "succeeded" in users["deployer"].swarmpy("stack", "follow", preview).stdout
    for user in users.values():
        assert "hello" in user.swarmpy("stack", "logs", preview).stdout

    for words in (*REPORTS, "stack env ls shop", "stack rollback --plan --to 1 shop"):
        outputs[words] = site.run(*words.split())
    for words in (*REPORTS, "service inspect shop_web", "stack diff --reveal shop 1 3"):
        outputs[f"a viewer's {words}"] = users["viewer"].swarmpy(*words.split()).stdout
    outputs["status"] = cluster.swarmpy("status", check=False).stdout
    outputs["notifications"] = site.messages.read_text()
    outputs |= {f"the log of {node}": log(cluster, node) for node in ("m1", "w1")}
    leaks = [(name, line) for name, text in outputs.items() for line in text.splitlines() if MARK in line]
    assert leaks == []
    for name in ("stack history --no-trunc shop", "explain --since 1h", REPORTS[-1], "the log of m1"):
        assert "PGPASSWORD=***" in outputs[name], name
    assert MARK in site.run("stack", "env", "ls", "--reveal", "shop")


def _token(site: Site, role: str) -> str:
    return site.cluster.swarmpy("user", "create", role, "--role", role, "--stack", "shop").stdout.strip()
