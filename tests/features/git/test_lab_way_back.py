"""On real Engines: no change of settings repeats a migration or loses what is stored, and no failure exits with 0."""

from pathlib import Path

import pytest

from swarmpy.lab import layout, nodes
from tests.e2e.cluster import WEB_1
from tests.features.git.lab_site import Site, publish, site

__all__ = ["site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

QUICK = "update_config: {monitor: 2s}, rollback_config: {monitor: 1s}"
SHOP = f"""\
services:
  web:
    image: {WEB_1}
    stop_signal: SIGKILL
    environment: ["KEY=${{KEY:-placeholder}}"]
    configs: [site]
    volumes: ["data:/data"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    deploy: {{{QUICK}}}
  migrate:
    image: {WEB_1}
    command: [sh, -c, "echo one >>/data/migrations"]
    volumes: ["data:/data"]
    deploy: {{mode: replicated-job}}
configs: {{site: {{file: site.conf}}}}
volumes: {{data: {{}}}}
"""
BAD = SHOP.replace("echo one", "echo two").replace(
    "    configs: [", "    command: [sh, -c, exit 3]\n    configs: ["
)
SOCKET = 'volumes: ["/var/run/docker.sock:/var/run/docker.sock"]'
LACKING = f"""\
services:
  web: {{image: "{WEB_1}", networks: [edge], {SOCKET}}}
  watch: {{image: "{WEB_1}", cap_add: [NET_ADMIN], {SOCKET}}}
networks: {{edge: {{external: true}}}}
"""


@pytest.mark.parametrize("site", [1], indirect=True)
def test_the_way_back(site: Site, tmp_path: Path, subtests: pytest.Subtests) -> None:
    def in_web(script: str) -> list[str]:
        return site.run("exec", "shop_web", "sh", "-c", script).split()

    site.project.push(
        "Empty", {"compose.yaml": f"services: {{web: {{image: '{WEB_1}', deploy: {{{QUICK}}}}}}}"}
    )
    (tmp_path / "prod.env").write_text("KEY=real-key\n")
    site.follow("shop", "--env-file", str(tmp_path / "prod.env"), "--route", "web=shop.test,port=80,tls=off")

    with subtests.test("one try names all"):
        log = site.ended("shop", site.project.push("Lacking", {"compose.yaml": LACKING}), "failed")
        assert log.count("through the Docker socket") == 2
        assert all(text in log for text in ("network edge not found", "network=edge", "capability=NET_ADMIN"))

    assert "--path site.conf" in site.ended(
        "shop", site.project.push("Good", {"compose.yaml": SHOP}), "failed"
    )
    (tmp_path / "site.conf").write_text("stored")
    site.run(
        "stack", "env", "set", "--path", "site.conf", "--value-file", str(tmp_path / "site.conf"), "shop"
    )
    site.run("stack", "follow", "--build-cpus", "1", "shop")  # nothing of that commit had started
    assert in_web("cat /data/migrations /site") == ["one", "stored"]

    with subtests.test("unfollowing"):
        assert "stay until" in site.run("stack", "unfollow", "shop")
        assert "Stored route: web=shop.test" in site.run("stack", "follow", "shop", site.url)
        assert in_web("echo $KEY; cat /site") == ["real-key", "stored"]

    with subtests.test("a new host after a bad migration"):
        site.ended("shop", site.project.push("Bad", {"compose.yaml": BAD}), "failed")
        said = site.run("stack", "follow", "--route", "web=www.shop.test,port=80,tls=off", "shop")
        assert "a rollback holds" in said
        assert in_web("cat /data/migrations") == ["one", "two"]
        assert site.curl("-f", "-H", "Host: www.shop.test", f"http://{site.cluster.lab.node('m1').address}/")

    site.run("stack", "unfollow", "shop")
    assert "Removing the stored variables" in site.run("stack", "rm", "shop")
    site.run("stack", "env", "ls", "shop", status=1)

    with subtests.test("an update that is rolled back"):
        flags = (
            "--update-failure-action",
            "rollback",
            "--rollback-monitor",
            "1s",
            "--stop-signal",
            "SIGKILL",
        )
        site.cluster.create("plain", *flags)
        site.cluster.wait_running("plain", 1)
        site.run("service", "update", "--args", "sh -c 'exit 3'", "plain", status=1)

    def deploy(value: str, *flags: str, status: int) -> str:
        image = f"registry:{layout.REGISTRY_PORT}/app:1"
        text = f"services: {{web: {{image: '{image}', hostname: {value}, stop_signal: SIGKILL, deploy: {{{QUICK}}}}}}}"
        (tmp_path / "app.yaml").write_text(text)
        said = site.run("stack", "deploy", "-c", str(tmp_path / "app.yaml"), *flags, "app", status=status)
        assert not status or f"cannot look up {image}" in said
        return site.run("exec", "app_web", "hostname").strip()

    site.run("node", "update", "--availability", "pause", "m1")
    publish(site, tmp_path, "app:1", "old")
    deploy("first", status=0)
    publish(site, tmp_path, "app:1", "new")
    nodes.kill_program(site.cluster.lab, site.cluster.lab.node(layout.REGISTRY), "registry")
    assert deploy("second", "--atomic", status=1) == "first"
    assert deploy("second", status=1) == "second"
    assert deploy("third", "--atomic", "--resolve-image", "changed", status=0) == "third"
