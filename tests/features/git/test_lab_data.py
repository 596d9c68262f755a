"""On real Engines: no commit loses a SQLite file or the data of a relative bind source, or splits a stack's versions."""

import re
import shlex
import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from swarmpy.lab import layout
from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site, publish, shell
from tests.features.git.shared_lab import shared_lab, site

__all__ = ["shared_lab", "site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.engines,
    pytest.mark.timeout(900),
]

REGISTRY = f"registry:{layout.REGISTRY_PORT}"
DATABASES = ("/database.db", "/cache/new.db", "/code/inner.db", "/imported.db")
"""In the container itself, in the image's VOLUME, in a committed folder, and from a node's file."""
LEDGER = f"""\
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


def follow_advice(site: Site, log: str, folder: Path, service: str) -> None:
    """Run the commands that bring the data along."""
    advice = log.partition("To bring the data along")[2].partition("To leave it")[0]
    advice = re.sub(r" (data\.tar|new\.tar|old|import(?! --))\b", rf" {folder}/\1", advice)
    [node] = re.findall(r"--node (\w+)", advice)
    for command in map(shlex.split, re.findall("'(.*?)'", advice)):
        if command[0] == "swarmpy":
            site.run(*command[1:])
        else:
            site.cluster.exec_on(node, *command)
        if "scale" in command:
            wait_until(lambda: not site.cluster.container_ids(service, node), 30, "it has exited")
    site.run("stack", "follow", service.partition("_")[0])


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
    return shell(site, "ledger_app", f"{write}; ls $(readlink {path})*")


def deploy_by_hand(site: Site, folder: Path) -> None:
    create_database(folder / "host.db", "imported")
    (folder / "host.db").chmod(0o666)
    app = f'image: {WEB_1}, stop_signal: SIGKILL, volumes: ["{folder}/host.db:/imported.db"]'
    placement = "deploy: {placement: {constraints: [node.hostname==w1]}}"
    (folder / "hand.yaml").write_text(f"services:\n  app: {{{app}, {placement}}}\n")
    site.run("stack", "deploy", "-c", str(folder / "hand.yaml"), "ledger")


@pytest.mark.skipif(not shutil.which("sqlite3"), reason="the image needs the host's sqlite3")
def test_commits_keep_data(site: Site, subtests: pytest.Subtests, tmp_path: Path) -> None:
    def push(text: str, state: str = "succeeded") -> str:
        return site.ended("ledger", site.project.push("Change", {"compose.yaml": text}), state)

    def rows() -> list[list[str]]:
        return [shell(site, "ledger_app", f"sqlite3 {path} 'select * from t'").split() for path in DATABASES]

    publish_sqlite(site, tmp_path / "sqlite")
    publish_all(site, tmp_path, "old")
    deploy_by_hand(site, tmp_path)
    create_database(site.project.work / "app.db", "committed")
    site.project.push("First", {"compose.yaml": LEDGER, "code/main": "code", "code/inner.db": ""})
    command = ("stack", "follow", "--interval", "5s", "--route", "web=ledger.test,port=80,tls=off", "ledger")
    refusal = site.run(*command, site.url, status=1)
    site.project.authorized_keys.write_text(re.findall("(?m)^ssh-ed25519 .*", refusal)[0])
    follow_advice(site, site.run(*command, site.url, status=1), tmp_path, "ledger_app")
    for path in DATABASES:
        assert "db-wal" in write_to_wal(site, path)
    shell(site, "ledger_db", "echo row >/old/rows")
    first = shell(site, "ledger_app", "echo $V")
    expected = [["committed", "written"], ["written"], ["written"], ["imported", "written"]]

    publish_all(site, tmp_path, "new")
    second = LEDGER.replace("V=1", "V=2")
    push(second)
    with subtests.test("a commit keeps each database with its WAL"):
        assert shell(site, "ledger_app", "echo $V") != first
        assert rows() == expected
    with subtests.test("a database on latest stays, and a server's sidecar moves with it"):
        found = [shell(site, f"ledger_{name}", "cat /proof") for name in ("db", "web", "sidecar")]
        assert found == ["old-db", "new-web-app", "new-sidecar"]
    with subtests.test("a new source and target are refused, and the revert is accepted"):
        moved = second.replace("./old:/old", "./new:/new")
        assert "has its data at /old in volume ledger_path.old" in push(moved, "failed")
        site.run("service", "update", "--leave-volume", "ledger_path.old", "ledger_db")
        push(moved)
        push(second)
        assert shell(site, "ledger_db", "cat /old/rows") == "row\n"
    with subtests.test("a drain takes the databases along"):
        site.run("node", "update", "--availability", "drain", "w1")
        wait_until(
            lambda: site.cluster.container_ids("ledger_app", "m1") and rows() == expected, 90, "it moved"
        )


BY_HAND = f"""
x-fast: &fast {{stop_grace_period: 1s, deploy: {{update_config: {{monitor: 1s}}}}}}
services:
  db:
    <<: *fast
    image: {WEB_1}
    volumes: ["./data/db:/db", "./initdb:/initdb:ro"]
"""
FOLLOWED = f"""{BY_HAND}
  backup:
    <<: *fast
    image: {WEB_1}
    volumes: ["./data:/all:ro"]
  web:
    <<: *fast
    build: .
    user: nobody
    environment: [PORT=8080]
    volumes: [".:/app", /app/node_modules, "./storage:/app/storage", "./empty:/app/etc/empty", "./a:/app/etc/a"]
"""
FILES = {
    "Dockerfile": f"FROM {WEB_1}\nCOPY a /app/node_modules/a\nVOLUME /app/cache\n",
    "initdb/run.sh": "#!/bin/sh\necho ran\n",
    "storage/logs/.gitkeep": "",
    "empty": "",
    "a": "one\n",
    "large": "x" * (11 << 20),
}


@pytest.mark.destructive
def test_a_stack_gets_its_own_files_and_keeps_its_data(
    site: Site, subtests: pytest.Subtests, tmp_path: Path
) -> None:
    cluster = site.cluster
    project = site.project
    project.push("Files", FILES | {"compose.yaml": BY_HAND, ".gitignore": "data\n"})
    (project.work / "initdb/run.sh").chmod(0o755)
    (project.work / "initdb/link").symlink_to("run.sh")
    for node in ("m1", "w1"):  # the nodes share the host's files, and must not have the project
        cluster.exec_on(node, "mount", "-t", "tmpfs", "tmpfs", str(project.work))
    assert "initdb is sent" in site.run("stack", "deploy", "-c", str(project.work / "compose.yaml"), "shop")
    cluster.wait_running("shop_db", 1)
    assert shell(site, "shop_db", "echo row >/db/rows; /initdb/link") == "ran\n"

    commit = project.push("First", {"compose.yaml": FOLLOWED})
    command = ("stack", "follow", "--interval", "5s", "shop", site.url)
    project.authorized_keys.write_text(re.findall("(?m)^ssh-ed25519 .*", site.run(*command, status=1))[0])
    follow_advice(site, site.run(*command, status=1), tmp_path, "shop_db")
    assert site.ended("shop", commit, "succeeded").count("/app is read-only") == 1

    with subtests.test("volumes"):
        assert shell(site, "shop_db", "cat /db/rows; /initdb/link") == "row\nran\n"
        assert shell(site, "shop_backup", "cat /all/db/rows") == "row\n"
        assert shell(site, "shop_web", "cd /app/storage; touch x logs/x; ls") == "logs\nx\n"
    read = "cd /app; cat a etc/a etc/empty node_modules/a"
    with subtests.test("files"):
        assert shell(site, "shop_web", f"{read}; wc -c <large") == "one\n" * 3 + f"{11 << 20}\n"
        assert "Read-only file system" in shell(site, "shop_db", "touch /initdb/x")
    with subtests.test("a push and its rollback"):
        database = shell(site, "shop_db", "hostname")
        site.ended("shop", project.push("Second", {"a": "two\n"}), "succeeded")
        assert shell(site, "shop_web", read) == "two\n" * 3
        site.run("stack", "rollback", "shop")
        assert shell(site, "shop_web", read) == "one\n" * 3
        assert shell(site, "shop_db", "hostname") == database
    with subtests.test("a drain, and a reboot"):
        site.run("node", "update", "--availability", "drain", "m1")
        wait_until(
            lambda: len(cluster.engine("ps", "-q", node="w1").stdout.split()) == 3, 60, "all have moved"
        )
        cluster.kill("w1", "node")
        cluster.start("w1", "node")
        wait_until(lambda: shell(site, "shop_web", f"{read} storage/x") == "one\n" * 3, 60, "web is back")
        wait_until(lambda: shell(site, "shop_backup", "cat /all/db/rows") == "row\n", 60, "the data is back")
    with subtests.test("a folder of a volume becomes a volume"):
        split = FOLLOWED.replace('".:/app",', '".:/app", "./storage/logs:/logs",')
        log = site.ended("shop", project.push("Third", {"compose.yaml": split}), "failed")
        site.run("service", "scale", "shop_web=0")
        follow_advice(site, log, tmp_path, "shop_db")
        assert shell(site, "shop_web", "touch /logs/y; ls /app/storage/logs") == "x\ny\n"
