"""On real Engines: no commit loses a SQLite file, leaves a data folder, or splits the versions of a stack."""

import re
import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from swarmpy.lab import layout
from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site, follow_advice, publish, shell, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.engines,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not shutil.which("sqlite3"), reason="the image needs the host's sqlite3"),
]

REGISTRY = f"registry:{layout.REGISTRY_PORT}"
DATABASES = ("/database.db", "/cache/new.db", "/code/inner.db", "/imported.db")
"""In the container itself, in the image's VOLUME, in a committed folder, and from a node's file."""
SHOP = f"""\
x-fast: &fast {{stop_signal: SIGKILL, deploy: {{update_config: {{monitor: 1s}}}}}}
services:
  app:
    <<: *fast
    image: {REGISTRY}/sqlite:1
    user: "1000"
    environment: [V=1]
    volumes:
      - ./app.db:/database.db
      - ./new.db:/cache/new.db
      - ./code:/code:ro
      - ./code/inner.db:/code/inner.db
      - ./imported.db:/imported.db
  db: {{<<: *fast, image: {REGISTRY}/db, volumes: ["./old:/old"]}}
  web: {{<<: *fast, image: "{REGISTRY}/web-app:${{VERSION:-1}}"}}
  sidecar: {{<<: *fast, image: "{REGISTRY}/sidecar:${{VERSION:-1}}", volumes: ["./models:/models"]}}
"""


def publish_sqlite(site: Site, folder: Path) -> None:
    """Push an image with the host's sqlite3."""
    program = str(shutil.which("sqlite3"))
    for path in (program, *re.findall(r"(/\S+) \(", subprocess.check_output(["ldd", program], text=True))):
        copy = folder / "root" / path.lstrip("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
    steps = "COPY root /\nRUN mkdir /cache && echo shipped >/cache/new.db\nVOLUME /cache"
    (folder / "Dockerfile").write_text(f'FROM {WEB_1}\n{steps}\nENTRYPOINT ["sleep", "1d"]\n')
    site.cluster.engine("build", "-q", "-t", f"{REGISTRY}/sqlite:1", str(folder), node="m1", seconds=90)
    site.cluster.engine("push", "-q", f"{REGISTRY}/sqlite:1", node="m1", seconds=90)


def publish_all(site: Site, folder: Path, version: str) -> None:
    for name in ("db:latest", "web-app:1", "sidecar:1"):
        publish(site, folder, name, f"{version}-{name.partition(':')[0]}")


def create_database(path: Path, row: str) -> None:
    with closing(sqlite3.connect(path)) as database:
        database.executescript(f"create table t(row); insert into t values('{row}')")


def write_to_wal(site: Site, path: str) -> str:
    """Commit a row, and kill the writer before its checkpoint. Return the files beside the database."""
    sql = "pragma journal_mode=wal; create table if not exists t(row); insert into t values('written')"
    write = f'sqlite3 {path} "{sql}" ".shell kill -9 \\$PPID" >/dev/null'
    return shell(site, "shop_app", f"{write}; ls $(readlink {path})*")


def deploy_by_hand(site: Site, folder: Path) -> None:
    create_database(folder / "host.db", "imported")
    (folder / "host.db").chmod(0o666)
    app = f'image: {WEB_1}, stop_signal: SIGKILL, volumes: ["{folder}/host.db:/imported.db"]'
    placement = "deploy: {placement: {constraints: [node.hostname==w1]}}"
    (folder / "hand.yaml").write_text(f"services:\n  app: {{{app}, {placement}}}\n")
    site.run("stack", "deploy", "-c", str(folder / "hand.yaml"), "shop")


@pytest.mark.parametrize("site", [1], indirect=True)
def test_commits_keep_data(site: Site, subtests: pytest.Subtests, tmp_path: Path) -> None:
    def push(text: str, state: str = "succeeded") -> str:
        return site.ended("shop", site.project.push("Change", {"compose.yaml": text}), state)

    def rows() -> list[list[str]]:
        return [shell(site, "shop_app", f"sqlite3 {path} 'select * from t'").split() for path in DATABASES]

    publish_sqlite(site, tmp_path / "sqlite")
    publish_all(site, tmp_path, "old")
    deploy_by_hand(site, tmp_path)
    create_database(site.project.work / "app.db", "committed")
    site.project.push("First", {"compose.yaml": SHOP, "code/main": "code", "code/inner.db": ""})
    command = ("stack", "follow", "--interval", "5s", "--route", "web=shop.test,port=80,tls=off", "shop")
    refusal = site.run(*command, site.url, status=1)
    site.project.authorized_keys.write_text(re.findall("(?m)^ssh-ed25519 .*", refusal)[0])
    follow_advice(site, site.run(*command, site.url, status=1), tmp_path, "shop_app")
    for path in DATABASES:
        assert "db-wal" in write_to_wal(site, path)
    shell(site, "shop_db", "echo row >/old/rows")
    first = shell(site, "shop_app", "echo $V")
    expected = [["committed", "written"], ["written"], ["written"], ["imported", "written"]]

    publish_all(site, tmp_path, "new")
    second = SHOP.replace("V=1", "V=2")
    push(second)
    with subtests.test("a commit keeps each database with its WAL"):
        assert shell(site, "shop_app", "echo $V") != first
        assert rows() == expected
    with subtests.test("a database on latest stays, and a server's sidecar moves with it"):
        found = [shell(site, f"shop_{name}", "cat /proof") for name in ("db", "web", "sidecar")]
        assert found == ["old-db", "new-web-app", "new-sidecar"]
    with subtests.test("a new source and target are refused, and the revert is accepted"):
        moved = second.replace("./old:/old", "./new:/new")
        assert "has its data at /old in volume shop_path.old" in push(moved, "failed")
        site.run("service", "update", "--leave-volume", "shop_path.old", "shop_db")
        push(moved)
        push(second)
        assert shell(site, "shop_db", "cat /old/rows") == "row\n"
    with subtests.test("a drain takes the databases along"):
        site.run("node", "update", "--availability", "drain", "w1")
        wait_until(
            lambda: site.cluster.container_ids("shop_app", "m1") and rows() == expected, 90, "it moved"
        )
