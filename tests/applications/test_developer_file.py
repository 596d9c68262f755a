"""A typical developer's Compose file deploys as it is, and keeps the data of Redis and PostgreSQL."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.applications import catalog
from tests.applications.deployment import STACK, Deployment, provide_images
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.applications, pytest.mark.timeout(600)]

COMPOSE = """
services:
  web:
    build: .
    container_name: shop-web
    command: sh -c "python manage.py migrate && exec gunicorn app.asgi -k uvicorn.workers.UvicornWorker -b :8000"
    ports: ["8000:8000"]
    env_file: app.env
    depends_on: [db, redis]
    restart: unless-stopped
  worker:
    build: .
    container_name: shop-worker
    command: rq worker --url redis://shop-redis
    env_file: app.env
    depends_on: [db, redis]
    restart: unless-stopped
  redis:
    image: redis:7
    container_name: shop-redis
    env_file: app.env
    expose: ["6379"]
    restart: unless-stopped
  db:
    image: postgres:15
    container_name: shop-db
    env_file: app.env
    volumes: ["data:/var/lib/postgresql/data"]
    restart: unless-stopped
volumes:
  data:
"""
REDIS = "import redis; server = redis.Redis('shop-redis'); print(server.{})"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with new_lab("developer", workers=1) as made:
        yield made


def test_data_survives_an_update_a_drain_and_the_removal_of_the_stack(
    cluster: Cluster, tmp_path: Path
) -> None:
    def deploy(release: int) -> list[str]:
        (project / "app.env").write_text(f"POSTGRES_PASSWORD=secret\nRELEASE={release}\n")
        return [line for line in deployment.deploy().splitlines() if "warning" in line.lower()]

    def ask(sql: str, call: str) -> list[str]:
        """Redis is asked through the worker, by its container's name."""
        commands = (
            ("exec", f"{STACK}_db", "psql", "-U", "postgres", "-Atc", sql),
            ("exec", f"{STACK}_worker", "python", "-c", REDIS.format(call)),
        )
        answers = []
        for command in commands:
            wait_until(lambda words=command: answered(words, answers), 90, f"{command[1]} answers")
        return answers

    def answered(command: tuple[str, ...], answers: list[str]) -> bool:
        result = cluster.swarmpy(*command, check=False)
        answers += [] if result.returncode else [result.stdout.strip()]
        return not result.returncode

    def assert_data_is_there() -> None:
        assert ask("select * from kept", "get('kept')") == ["row", "b'value'"]

    project = tmp_path / "shop"
    shutil.copytree(catalog.PROJECTS / "django", project)
    (project / "compose.yaml").write_text(COMPOSE)
    (project / ".dockerignore").write_text("app.env\n")
    provide_images(cluster, catalog.DJANGO, tmp_path)
    deployment = Deployment(cluster, catalog.DJANGO, project)

    warnings = deploy(1)
    first_states = cluster.swarmpy("stack", "ps", "--format", "{{.CurrentState}}", STACK).stdout
    ask("create table kept as select 'row'", "set('kept', 'value')")

    before = deployment.tasks("redis") | deployment.tasks("db")
    warnings += deploy(2)
    assert before.keys().isdisjoint(deployment.tasks("redis") | deployment.tasks("db"))
    assert_data_is_there()

    for service in ("redis", "db"):
        [node] = deployment.tasks(service).values()
        deployment.swarmpy("node", "update", "--availability", "drain", "--wait", node)
        assert_data_is_there()
        assert node not in deployment.tasks(service).values()
        deployment.swarmpy("node", "update", "--availability", "active", node)

    deployment.swarmpy("stack", "rm", STACK)
    warnings += deploy(3)
    assert_data_is_there()

    assert [line.split()[0] for line in first_states.splitlines()] == ["Running"] * 4
    assert not warnings
