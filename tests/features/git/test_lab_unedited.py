"""On real Engines: what Compose projects commonly have, and the advice that their deployments give."""

import re
import shlex
from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("site", [1], indirect=True),
]

PROJECT = f"""\
services:
  seed: {{image: "{WEB_1}", command: "echo 1"}}
  web:
    build: .
    user: nobody
    environment: [PORT=8080]
    stop_signal: SIGKILL
    depends_on: [seed]
    volumes: ["./uploads:/uploads", "pages:/pages", /node_modules]
  worker: {{image: "{WEB_1}", command: [sh, -c, "trap 'exit 0' TERM; sleep 999 & wait"]}}
volumes: {{pages: {{}}}}
"""
DOCKERFILE = f"FROM {WEB_1}\nCOPY page /pages/page\nCOPY module /node_modules/module\n"
SHOP = f"""\
services:
  web:
    image: {WEB_1}
    stop_signal: SIGKILL
    env_file: [api.env]
    environment: [MODE=$MODE]
    x-routes: ["shop.test,port=80,tls=off"]
    volumes: ["data:/data"]
volumes: {{data: {{}}}}
"""


def test_a_seed_a_folder_for_uploads_and_volumes_over_the_build(
    site: Site, subtests: pytest.Subtests
) -> None:
    def push(files: dict[str, str], state: str = "succeeded") -> str:
        return site.ended("shop", site.project.push("Change", files), state)

    def runs(service: str) -> int:
        return len(site.rows("service", "ps", f"shop_{service}"))

    files = {"Dockerfile": DOCKERFILE, "page": "one", "module": "one", "uploads/README.md": "Uploads\n"}
    site.project.push("First", files | {"compose.yaml": PROJECT})
    site.follow("shop", "--route", "web=shop.test,port=8080,tls=off")
    with subtests.test("a worker that is stopped from outside is restarted"):
        for node in ("m1", "w1"):
            for container in site.cluster.container_ids("shop_worker", node):
                site.cluster.engine("stop", container, node=node)
        wait_until(lambda: runs("worker") == 2, 30, "it is replaced")
    with subtests.test("the seed has completed"):
        assert site.run("stack", "build-log", "shop").count("it has completed") == 1
        assert "it has completed" in site.run("explain", "shop_seed")
        assert runs("seed") == 1
    with subtests.test("uploads"):
        assert (
            site.run("exec", "shop_web", "sh", "-c", "echo x >/uploads/x; cat /uploads/*") == "Uploads\nx\n"
        )
    changed = PROJECT.replace("echo 1", "echo 2")
    with subtests.test("the volumes get the new files"):
        log = push({"page": "two", "compose.yaml": changed})
        assert "hides" not in log
        assert "it has completed" not in log
        assert site.run("exec", "shop_web", "cat", "/pages/page") == "two"
        assert "keeps" not in push({"module": "two"})
        assert site.run("exec", "shop_web", "cat", "/node_modules/module", "/uploads/x") == "twox\n"
        assert runs("seed") == 2
    with subtests.test("a server that exits with 0 fails its release"):
        server = changed.replace('"echo 2"', '[sh, -c, "httpd -p 81; sleep 2"]')
        assert 'restart: "no"' in push({"compose.yaml": server}, "failed")
        assert 'restart: "no"' in site.run("stack", "builds", "shop")
        push({"compose.yaml": server.replace("seed: {", 'seed: {restart: "no", ')})


def test_answers_about_variables_and_a_renamed_stack(
    site: Site, subtests: pytest.Subtests, tmp_path: Path
) -> None:
    (tmp_path / "prod.env").write_text("MODE=other\n")
    site.project.push("First", {"compose.yaml": SHOP, "api.env": ""})
    site.run("grant", "add", "shop", "host=shop.test")
    site.follow("shop", "--env-file", str(tmp_path / "prod.env"))
    with subtests.test("a stored value that is a part of our wording"):
        assert "; otherwise, " in site.run("stack", "env", "set", "--path", "api.env", "shop", "KEY=old")
    with subtests.test("a variable of a stored file"):
        said = site.run("stack", "env", "set", "shop", "KEY=new")
        assert said.count("still runs") == 1
        [command] = re.findall("old value of KEY still runs in shop_web.*`swarmpy (.*)`", said)
        assert "still runs" not in site.run(*shlex.split(command.replace("VALUE", "new")))
        assert "KEY=new" in site.run("exec", "shop_web", "env")
    with subtests.test("the same file under another name"):
        site.run("exec", "shop_web", "sh", "-c", "echo order >/data/orders")
        site.run("stack", "unfollow", "shop")
        site.run("stack", "rm", "shop")
        site.run("grant", "rm", "shop", "host=shop.test")
        site.run("grant", "add", "store", "host=shop.test")
        site.follow("store")
        said = site.run("stack", "build-log", "store")
        assert "shop_data still has the data" in said
        assert site.run("exec", "store_web", "ls", "/data") == ""
        for command in re.findall(r"'swarmpy (volume [^']*) data\.tar'", said):
            site.run(*command.split(), str(tmp_path / "data.tar"))
        site.cluster.wait_running("store_web", 1)
        assert site.run("exec", "store_web", "cat", "/data/orders") == "order\n"
