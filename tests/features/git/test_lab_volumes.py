"""On real Engines: what commits do to volumes, to built files under them, and to data outside them."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.deployer import is_on
from tests.e2e.stacks import BUSYBOX
from tests.features.git.lab_site import Site
from tests.features.git.shared_lab import shared_lab, site

__all__ = ["shared_lab", "site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

SHOP = f"""\
x-idle: &idle {{command: [sleep, "9999"], stop_signal: SIGKILL, deploy: {{update_config: {{monitor: 1s}}}}}}
services:
  web: {{<<: *idle, build: ., volumes: ["static:/static"]}}
  proxy: {{<<: *idle, image: "{BUSYBOX}", volumes: ["./logs:/var/log/nginx"]}}
  db: {{<<: *idle, image: "{BUSYBOX}", volumes: ["data:/data"]}}
volumes: {{static: {{}}, data: {{}}}}
"""
SHOP_IMAGE = f"FROM {BUSYBOX}\nCOPY page logo /static/\nVOLUME /html\n"


@pytest.mark.restic
def test_volumes_of_a_followed_stack(site: Site, subtests: pytest.Subtests) -> None:
    def push(files: dict[str, str], state: str = "succeeded") -> str:
        return site.ended("shop", site.project.push("Change", files), state)

    def shell(service: str, script: str) -> str:
        return site.run("exec", f"shop_{service}", "sh", "-c", script)

    site.project.push("First", {"compose.yaml": SHOP, "Dockerfile": SHOP_IMAGE, "page": "1", "logo": "1"})
    site.follow("shop")
    with subtests.test("the build's log names a file that does not follow the image"):
        shell("web", "printf mine >/static/logo; echo copied >/html/core")
        assert "keeps /static/logo, although" in push({"page": "2", "logo": "2"})
        assert shell("web", "cat /static/page /static/logo /html/core") == "2minecopied\n"
    with subtests.test("the image's volume is renewed"):
        assert "swarmpy snapshot restore" in site.run(
            "service", "restart", "--renew-anon-volumes", "shop_web"
        )
        assert shell("web", "ls /html; cat /static/logo") == "mine"
    with subtests.test("a commit that renames a service and its volume is refused"):
        shell("db", "echo row >/data/rows")
        renamed = SHOP.replace("  db:", "  store:").replace("data:", "rows:")
        push({"compose.yaml": renamed}, "failed")
        assert "its successor shop_store would get volume shop_rows" in site.run("stack", "builds", "shop")
        assert shell("db", "cat /data/rows") == "row\n"
    with subtests.test("the volume for logs stays behind in a drain"):
        [task] = site.cluster.tasks("shop_proxy")
        shell("proxy", "echo request >/var/log/nginx/access.log")
        said = site.run("node", "update", "--availability", "drain", "--wait", task["Node"])
        assert "logs" not in said
        assert not is_on(site.cluster, "shop_proxy", task["Node"])
        assert "path.logs" not in site.cluster.swarmpy("status", check=False).stdout


DIARY_IMAGE = "FROM registry:5000/sleeper\nCOPY code seed /data/\nVOLUME /data\n"
DIARY = """
x-fast: &fast {stop_grace_period: 1s, deploy: {update_config: {monitor: 1s}}}
services:
  app: {<<: *fast, build: ., volumes: ["db:/db"]}
  backup: {<<: *fast, image: registry:5000/sleeper, volumes_from: [app]}
volumes:
  db:
"""


def test_commit_keeps_an_image_volume_and_stops_for_a_database_outside_it(site: Site, tmp_path: Path) -> None:
    with closing(sqlite3.connect(database := tmp_path / "original")) as connection:
        connection.execute("create table notes (text)")
    site.project.push("First", {"compose.yaml": DIARY, "Dockerfile": DIARY_IMAGE, "code": "1", "seed": "1"})
    site.follow("diary")
    site.run("exec", "diary_app", "sh", "-c", "mkdir -p /app/db; printf x >/data/seed; printf y >/db/file")
    site.run("cp", str(database), "diary_app:/app/db/notes.db")

    log = site.ended("diary", site.project.push("Second", {"code": "2", "seed": "2"}), "failed")
    assert "'swarmpy set diary_app keep=/app/db'" in log
    assert site.run("exec", "diary_app", "cat", "/data/code") == "1"
    site.run("set", "diary_app", "keep=/app/db")
    site.run("stack", "follow", "diary")
    for service in ("diary_app", "diary_backup"):
        assert site.run("exec", service, "cat", "/data/code", "/data/seed", "/db/file") == "2xy"
    site.run("cp", "diary_app:/app/db", str(tmp_path / "fetched"))
    assert (tmp_path / "fetched/notes.db").read_bytes() == database.read_bytes()

    typo = DIARY.replace('"db:/db"', '"db:/db", "diary_bd:/more"') + "  diary_bd: {external: true}\n"
    log = site.ended("diary", site.project.push("Third", {"compose.yaml": typo}), "failed")
    assert "diary_bd exists on no node; existing volumes: diary_db" in log


BOARD = f"""\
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
BOARD_IMAGE = f"FROM {WEB_1}\nCOPY page /pages/page\nCOPY module /node_modules/module\n"


def test_a_seed_a_folder_for_uploads_and_volumes_over_the_build(
    site: Site, subtests: pytest.Subtests
) -> None:
    def push(files: dict[str, str], state: str = "succeeded") -> str:
        return site.ended("board", site.project.push("Change", files), state)

    def runs(service: str) -> int:
        return len(site.rows("service", "ps", f"board_{service}"))

    files = {"Dockerfile": BOARD_IMAGE, "page": "one", "module": "one", "uploads/README.md": "Uploads\n"}
    files[".gitignore"] = "uploads/*\n!uploads/README.md\n"
    site.project.push("First", files | {"compose.yaml": BOARD})
    site.follow("board", "--route", "web=board.test,port=8080,tls=off")
    with subtests.test("a worker that is stopped from outside is restarted"):
        for node in ("m1", "w1"):
            for container in site.cluster.container_ids("board_worker", node):
                site.cluster.engine("stop", container, node=node)
        wait_until(lambda: runs("worker") == 2, 30, "it is replaced")
    with subtests.test("the seed has completed"):
        assert site.run("stack", "build-log", "board").count("it has completed") == 1
        assert "it has completed" in site.run("explain", "board_seed")
        assert runs("seed") == 1
    with subtests.test("uploads"):
        assert (
            site.run("exec", "board_web", "sh", "-c", "echo x >/uploads/x; cat /uploads/*") == "Uploads\nx\n"
        )
    changed = BOARD.replace("echo 1", "echo 2")
    with subtests.test("the volumes get the new files"):
        log = push({"page": "two", "compose.yaml": changed})
        assert "hides" not in log
        assert "it has completed" not in log
        assert site.run("exec", "board_web", "cat", "/pages/page") == "two"
        assert "keeps" not in push({"module": "two", "uploads/README.md": "Edited\n"})
        assert site.run("exec", "board_web", "cat", "/uploads/README.md") == "Edited\n"
        assert site.run("exec", "board_web", "cat", "/node_modules/module", "/uploads/x") == "twox\n"
        assert runs("seed") == 2
    with subtests.test("a server that exits with 0 fails its release"):
        server = changed.replace('"echo 2"', '[sh, -c, "httpd -p 81; sleep 2"]')
        assert 'restart: "no"' in push({"compose.yaml": server}, "failed")
        assert 'restart: "no"' in site.run("stack", "builds", "board")
        push({"compose.yaml": server.replace("seed: {", 'seed: {restart: "no", ')})
