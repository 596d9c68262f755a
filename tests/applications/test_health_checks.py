"""A followed Django site with ordinary health checks comes through three accidents with no command."""

import shutil
import time

import pytest

from tests.applications import catalog, client
from tests.applications.deployment import STACK, provide_images
from tests.e2e.cluster import wait_until
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.full,
    pytest.mark.ssh,
    pytest.mark.applications,
    pytest.mark.timeout(1800),
]

OVERRIDE = """
x-usual: &usual {interval: 5s, timeout: 5s, retries: 5}
services:
  web:
    deploy: {replicas: 3}
    depends_on: {db: {condition: service_healthy}, redis: {condition: service_healthy}}
    healthcheck:
      <<: *usual
      test: "wget -q -O /dev/null --header 'Host: shop.test' http://127.0.0.1:8000/health"
  redis:
    healthcheck:
      <<: *usual
      test: "printf 'PING\\\\r\\\\nQUIT\\\\r\\\\n' | nc 127.0.0.1 6379 | grep PONG"
  db:
    healthcheck: {<<: *usual, test: pg_isready -U postgres -h 127.0.0.1}
"""
HEALTH_VIEW = """
from django.http import HttpResponse
from redis import Redis
from app.models import Note

def health(request):
    Redis("redis").ping()
    return HttpResponse(Note.objects.count())

urlpatterns.append(path("health", health))
"""
OUTAGE = 60


def follow(site: Site, directory) -> None:
    provide_images(site.cluster, catalog.DJANGO, directory)
    site.cluster.engine("tag", "python:3.11", "registry:5000/library/python:3.11", node="m1")
    site.cluster.engine("push", "-q", "registry:5000/library/python:3.11", node="m1", seconds=120)
    shutil.copytree(catalog.PROJECTS / "django", site.project.work, dirs_exist_ok=True)
    urls = (site.project.work / "app/urls.py").read_text() + HEALTH_VIEW
    site.project.push("First", {"checks.yaml": OVERRIDE, "app/urls.py": urls})
    (directory / "prod.env").write_text("POSTGRES_PASSWORD=production-password\n")
    site.run("grant", "add", STACK, f"host={client.HOST}")
    site.follow(STACK, "-c", "compose.yaml", "-c", "checks.yaml", "--env-file", str(directory / "prod.env"))


def visit(site: Site, path: str = "/", *options: str) -> str:
    resolve = f"{client.HOST}:443:{site.cluster.lab.node('m1').address}"
    return site.curl("--resolve", resolve, *options, f"https://{client.HOST}{path}")


def tasks(site: Site, *services: str) -> set[str]:
    return {task["ID"] for name in services for task in site.cluster.tasks(f"{STACK}_{name}")}


def wait_for_recovery(site: Site, seconds: int) -> None:
    def has_recovered() -> bool:
        is_well = site.cluster.swarmpy("status", check=False).returncode == 0
        return is_well and visit(site, "/notes/first") == "kept" and len(tasks(site, "web")) == 3

    try:
        print(f"recovered after {wait_until(has_recovered, seconds, 'the site has recovered'):.0f} s")
    finally:
        print(site.cluster.swarmpy("status", check=False).stdout)
        print(site.cluster.swarmpy("stack", "ps", "--no-trunc", STACK, check=False).stdout)


def tell_redis(site: Site, *lines: str) -> None:
    text = "".join(f"{line}\\r\\n" for line in (*lines, "QUIT"))
    site.run("exec", f"{STACK}_redis", "sh", "-c", f"printf '{text}' | nc 127.0.0.1 6379")


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_redis_outage_a_table_lock_and_a_power_cut(site: Site, tmp_path) -> None:
    follow(site, tmp_path)
    wait_until(lambda: "schema" in visit(site), 120, "the site answers")
    visit(site, "/notes/first", "--data", "kept")
    everything = tasks(site, "web", "db", "redis")

    tell_redis(site, "CONFIG SET requirepass mistake")
    pages = []
    until = time.monotonic() + OUTAGE
    while time.monotonic() < until:
        pages.append(visit(site))
        time.sleep(0.5)
    assert f"service {STACK}_redis is failing too" in site.run("explain", f"{STACK}_web")
    tell_redis(site, "AUTH mistake", 'CONFIG SET requirepass ""')
    wait_for_recovery(site, 120)
    assert [page for page in pages if "schema" not in page] == []
    assert tasks(site, "web", "db", "redis") == everything

    databases = tasks(site, "db", "redis")
    lock = f"BEGIN; LOCK TABLE app_note; SELECT pg_sleep({OUTAGE + 15}); COMMIT"
    site.run("exec", f"{STACK}_db", "psql", "-U", "postgres", "-c", lock)
    wait_for_recovery(site, 180)
    assert tasks(site, "db", "redis") == databases
    assert len(tasks(site, "web") & everything) >= 2

    for node in site.cluster.lab.members:
        site.cluster.kill(node.name, "node")
    site.cluster.start_all()
    wait_for_recovery(site, 400)
    print(site.run("explain", "--since", "1h", STACK), site.messages.read_text())
