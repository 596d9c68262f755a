"""The how-to's scripts rotate the password of real PostgreSQL under load, and no request fails."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarmpy.lab import preflight
from tests import postgres
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.how_to import blocks
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.postgres, pytest.mark.full]

FIRST_URL = "postgresql://app:first@db/app"
COMPOSE = """
services:
  db:
    image: IMAGE
    environment: {POSTGRES_USER: app, POSTGRES_PASSWORD: first, POSTGRES_INITDB_ARGS: --no-sync}
    volumes: ["data:/var/lib/postgresql/data"]
  web:
    image: IMAGE
    command: [httpd, -f, -p, "80", -h, /www]
    stop_signal: SIGKILL
    secrets: [database_url]
    configs: [{source: page, target: /www/cgi-bin/user, mode: 0555}]
    ports: ["8080:80"]
    healthcheck: {test: "/www/cgi-bin/user | grep app", interval: 1s, start_period: 5m}
    deploy:
      replicas: 2
      labels: {io.swarmpy.drain-delay: "3"}
      update_config: {order: start-first, failure_action: rollback, monitor: 1s}
configs:
  page:
    content: |
      #!/bin/sh
      printf 'Content-Type: text/plain\\r\\n\\r\\n'
      psql "$$(cat /run/secrets/database_url)" -Atc 'select session_user'
secrets:
  database_url: {file: database_url}
volumes:
  data:
"""
CLIENT = """
while [ ! -e "$1/stop" ]; do
    answer=$(timeout 20 "$2" wget -qO- "http://$3:8080/cgi-bin/user")
    echo "${answer:-failed}" >>"$1/answers"
    sleep 0.02
done
"""


@pytest.fixture
def small() -> Iterator[Cluster]:
    with new_lab("rotation", workers=0) as cluster:
        yield cluster


@contextmanager
def load(cluster: Cluster, directory: Path) -> Iterator[None]:
    on_client = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", cluster.lab.name, "c1", "--"]
    client = ["sh", "-c", CLIENT, "sh", directory, preflight.find_busybox(), cluster.lab.node("m1").address]
    with subprocess.Popen([*on_client, *client]):
        try:
            yield
        finally:
            (directory / "stop").touch()


@pytest.mark.timeout(900)
def test_no_request_fails_and_old_passwords_end(small: Cluster, tmp_path: Path) -> None:
    def run(script: str, **variables: str) -> None:
        variables |= {"SWARMPY_HOST": small.socket("m1", "SWARMPY_HOST"), "PYTHON": sys.executable}
        script = f'swarmpy() {{ "$PYTHON" -m swarmpy "$@"; }}\n{script}'
        subprocess.run(
            ["sh", "-c", script], cwd=tmp_path, env=os.environ | variables, check=True, timeout=400
        )

    def wait_for(role: str) -> None:
        wait_until(lambda: answers.read_text().split()[-10:] == [role] * 10, 60, f"requests use {role}")

    prepare, rotate = blocks("postgresql.md", section="Rotate the password without an outage")
    (secret := tmp_path / "database_url").write_text(FIRST_URL)
    (answers := tmp_path / "answers").touch()
    (tmp_path / "compose.yaml").write_text(COMPOSE.replace("IMAGE", postgres.push(small)))
    run("swarmpy grant add shop port=8080")  # web counts as a database, since it runs in that image
    run("swarmpy stack deploy -c compose.yaml shop")
    database = small.wait_running("shop_db", 1)[0]["ID"]
    with load(small, tmp_path):
        wait_for("app")
        run(prepare)
        for old, new in (("app", "app_a"), ("app_a", "app_b")):
            url = secret.read_text()
            run(rotate, old=old, new=new)
            wait_for(new)
            refused = small.swarmpy("exec", "shop_db", "psql", url, "-c", "select 1", check=False)
            assert "password authentication failed" in refused.stderr
    print(f"{len(answers.read_text().split())} requests")
    assert set(answers.read_text().split()) == {"app", "app_a", "app_b"}
    assert small.wait_running("shop_db", 1)[0]["ID"] == database
