"""On real Engines: a followed stack's variables, manual changes and rollbacks outlast commits and each other."""

import re
import shlex
from pathlib import Path

import pytest

from swarmpy.lab import layout, nodes
from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site, publish
from tests.features.git.shared_lab import shared_lab, site

__all__ = ["shared_lab", "site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

SHOP = f"""\
services:
  backend:
    image: {WEB_1}
    env_file: [.env]
    environment: [COMMIT=$SWARMPY_COMMIT, 'NEEDED=${{APP:?}}', 'MODE=${{SIGNUP:-open}}']
    stop_grace_period: 1s
    deploy: {{update_config: {{monitor: 1s}}, rollback_config: {{monitor: 1s}}}}
"""


def test_the_given_variables_are_the_ones_that_run(site: Site, tmp_path: Path) -> None:
    def env(stack: str = "shop") -> set[str]:
        return set(site.run("exec", f"{stack}_backend", "env").splitlines())

    def file(text: str) -> tuple[str, str]:
        (tmp_path / "given.env").write_text(text)
        return "--env-file", str(tmp_path / "given.env")

    first = site.project.push("First", {"compose.yaml": SHOP, ".env": "KEY=changethis\nSIGNUP=closed\n"})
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

    second = site.project.push("Second", {"compose.yaml": SHOP.replace("[.env]", "[.env, backend/.env]")})
    assert "--path backend/.env" in site.ended("shop", second, "failed")
    site.run("stack", "env", "set", "--path", "backend/.env", *file("TOKEN='a $b'\n"), "shop")
    site.run("stack", "follow", "shop")
    assert env() >= {"TOKEN=a $b", f"COMMIT={second}"}
    site.run("stack", "rollback", "shop")
    site.run("stack", "env", "set", "shop", "SIGNUP=invited")

    site.run("stack", "follow", "--previews", "cart", "--preview-domain", "preview.test", "shop")
    branch = site.project.push("Cart", {"compose.yaml": SHOP}, "cart")
    wait_until(lambda: len(site.rows("stack", "ls")) == 2, 60, "the preview is listed")
    [preview] = [row["Name"] for row in site.rows("stack", "ls") if row["Name"] != "shop"]
    site.ended(preview, branch, "failed")
    site.run("stack", "env", "set", "--previews", "shop", "APP=cart", "KEY=for-previews")
    assert env(preview) >= {"KEY=for-previews", "MODE=open"}
    assert env() >= {"KEY=real-secret", "MODE=invited", f"COMMIT={first}"}


KIOSK = f"""\
services:
  web:
    image: {WEB_1}
    stop_signal: SIGKILL
    env_file: [api.env]
    environment: [MODE=$MODE]
    x-routes: ["kiosk.test,port=80,tls=off"]
    volumes: ["data:/data"]
    deploy: {{update_config: {{monitor: 1s}}}}
volumes: {{data: {{}}}}
"""


def test_answers_about_variables(site: Site, subtests: pytest.Subtests, tmp_path: Path) -> None:
    (tmp_path / "prod.env").write_text("MODE=commit\n")
    site.project.push("First", {"compose.yaml": KIOSK, "api.env": ""})
    site.run("grant", "add", "kiosk", "host=kiosk.test")
    site.follow("kiosk", "--env-file", str(tmp_path / "prod.env"))
    with subtests.test("a stored value that is a part of our wording"):
        assert "Fetching commit " in site.run("stack", "env", "set", "--path", "api.env", "kiosk", "KEY=old")
    with subtests.test("a variable of a stored file"):
        said = site.run("stack", "env", "set", "kiosk", "KEY=new")
        assert said.count("still runs") == 1
        [command] = re.findall("old value of KEY still runs in kiosk_web.*`swarmpy (.*)`", said)
        assert "still runs" not in site.run(*shlex.split(command.replace("VALUE", "new")))
        assert "KEY=new" in site.run("exec", "kiosk_web", "env")


ROUTE = "books.test,port=80,tls=off"
OVERRIDES = "books_report suspended, books.test in maintenance, books_worker scaled to 0"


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


def test_what_an_operator_did_stays_done(site: Site, tmp_path: Path) -> None:
    def variables(port: int) -> tuple[str, str]:
        (tmp_path / "prod.env").write_text(f"SMTP_PORT={port}\n")
        return "--env-file", str(tmp_path / "prod.env")

    def check(version: str) -> None:
        for name in ("books_web", "books_server"):
            assert f"CODE={version}" in site.run("exec", name, "env")
        assert [row["Overrides"] for row in site.rows("stack", "ls")] == [OVERRIDES]
        address = site.cluster.lab.node("m1").address
        assert " 503 " in site.curl("-i", "-H", "Host: books.test", f"http://{address}/")

    site.project.push("Good", compose("good"))
    site.run("grant", "add", "books", "host=books.test")
    site.follow("books", *variables(25))
    assert "next commit reverts" in site.run("service", "update", "-d", "--label-add", "a=b", "books_db")
    log = site.ended("books", site.project.push("Bad", compose("bad")), "succeeded")
    assert "reverts the manual change of deploy.labels[a]" in log

    said = site.run("service", "update", "-d", "--route-add", f"{ROUTE},maintenance=true", "books_web")
    said += site.run("service", "update", "-d", "--schedule-suspend", "true", "books_report")
    said += site.cluster.docker("service", "scale", "-d", "books_worker=0", node="m1").stderr
    said += site.ended("books", site.project.push("README", {"README.md": "Hello"}), "succeeded")
    assert "reverts" not in said
    check("bad")

    migrations = site.run("service", "ps", "-q", "books_migrate")
    site.run("stack", "rollback", "books")
    check("good")
    assert "restarts for the change of SMTP_PORT" in site.run("stack", "follow", *variables(587), "books")
    site.run("stack", "follow", "--build-memory", "1g", "books")
    check("good")
    assert site.run("service", "ps", "-q", "books_migrate") == migrations

    assert "next commit reverts" in site.run("service", "rm", "books_server")
    assert "reverts its manual removal" in site.run("stack", "follow", "books")
    check("bad")
    assert "reverts" not in site.run("service", "scale", "books_worker=1")
    assert "books_worker" not in site.run("stack", "ls")
    by_hand = ("-c", str(site.project.work / "compose.yaml"), "--plan", "books")
    (site.project.work / ".env").write_text("SMTP_PORT=26\n")
    plan = site.run("stack", "deploy", *by_hand)
    assert "next commit replaces this deployment" in plan
    assert "restarts for the change of SMTP_PORT" in plan


QUICK = "update_config: {monitor: 2s}, rollback_config: {monitor: 1s}"
CAFE = f"""\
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
BAD = CAFE.replace("echo one", "echo two").replace(
    "    configs: [", "    command: [sh, -c, exit 3]\n    configs: ["
)
SOCKET = 'volumes: ["/var/run/docker.sock:/var/run/docker.sock"]'
LACKING = f"""\
services:
  web: {{image: "{WEB_1}", networks: [edge], {SOCKET}}}
  watch: {{image: "{WEB_1}", cap_add: [NET_ADMIN], {SOCKET}}}
networks: {{edge: {{external: true}}}}
"""


@pytest.mark.destructive
def test_the_way_back(site: Site, tmp_path: Path, subtests: pytest.Subtests) -> None:
    def in_web(script: str) -> list[str]:
        return site.run("exec", "cafe_web", "sh", "-c", script).split()

    site.project.push(
        "Empty", {"compose.yaml": f"services: {{web: {{image: '{WEB_1}', deploy: {{{QUICK}}}}}}}"}
    )
    (tmp_path / "prod.env").write_text("KEY=real-key\n")
    site.follow("cafe", "--env-file", str(tmp_path / "prod.env"), "--route", "web=cafe.test,port=80,tls=off")

    with subtests.test("one try names all"):
        log = site.ended("cafe", site.project.push("Lacking", {"compose.yaml": LACKING}), "failed")
        assert log.count("through the Docker socket") == 2
        assert all(text in log for text in ("network edge not found", "network=edge", "capability=NET_ADMIN"))

    assert "--path site.conf" in site.ended(
        "cafe", site.project.push("Good", {"compose.yaml": CAFE}), "failed"
    )
    (tmp_path / "site.conf").write_text("stored")
    site.run(
        "stack", "env", "set", "--path", "site.conf", "--value-file", str(tmp_path / "site.conf"), "cafe"
    )
    site.run("stack", "follow", "--build-cpus", "1", "cafe")  # nothing of that commit had started
    assert in_web("cat /data/migrations /site") == ["one", "stored"]

    with subtests.test("unfollowing"):
        assert "stay until" in site.run("stack", "unfollow", "cafe")
        assert "Stored route: web=cafe.test" in site.run("stack", "follow", "cafe", site.url)
        assert in_web("echo $KEY; cat /site") == ["real-key", "stored"]

    with subtests.test("a new host after a bad migration"):
        site.ended("cafe", site.project.push("Bad", {"compose.yaml": BAD}), "failed")
        said = site.run("stack", "follow", "--route", "web=www.cafe.test,port=80,tls=off", "cafe")
        assert "a rollback holds" in said
        assert in_web("cat /data/migrations") == ["one", "two"]
        assert site.curl("-f", "-H", "Host: www.cafe.test", f"http://{site.cluster.lab.node('m1').address}/")

    site.run("stack", "unfollow", "cafe")
    assert "Removing the stored variables" in site.run("stack", "rm", "cafe")
    site.run("stack", "env", "ls", "cafe", status=1)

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
