"""A followed Django site comes back from a bad migration by the printed command, and goes forward again."""

import re
import shlex
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.applications import catalog
from tests.applications.deployment import STACK, provide_images
from tests.e2e.cluster import wait_until
from tests.features.git.lab_site import site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.applications,
    pytest.mark.restic,
    pytest.mark.full,
    pytest.mark.timeout(900),
]

MIGRATE = """    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    build: .
    command: sh -c "until python manage.py migrate; do sleep 1; done"
    environment: [POSTGRES_PASSWORD]
    depends_on: [db]
  worker:
"""
DROP_COLUMN = """from django.db import migrations


class Migration(migrations.Migration):
    dependencies = (("app", "0001_initial"),)
    operations = (migrations.RemoveField("Note", "attachment"),)
"""


def request(site, path, *flags):
    """Return the status and the body."""
    resolve = f"shop.test:443:{site.cluster.lab.node('w1').address}"
    text = site.curl("--resolve", resolve, "-w", "%{http_code}", *flags, f"https://shop.test{path}")
    return text[-3:], text[:-3]


def sql(site, query):
    command = "exec", f"{STACK}_db", "psql", "-U", "postgres", "-Atc", query
    return site.cluster.swarmpy(*command, seconds=120).stdout.split()


def run_beside_a_visitor(site, command):
    """Return the command's output. No request may fail meanwhile."""
    waits = []
    with ThreadPoolExecutor() as pool:
        running = pool.submit(site.run, *shlex.split(command)[1:])
        while not running.done():
            began = time.monotonic()
            assert request(site, "/")[0] == "200"
            waits.append(time.monotonic() - began)
            time.sleep(0.2)
    print(f"the longest of {len(waits)} requests took {max(waits):.1f} s")
    return running.result()


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_bad_migration_is_undone_and_that_is_undone_too(site, tmp_path):
    cluster = site.cluster
    work = site.project.work
    provide_images(cluster, catalog.DJANGO, tmp_path)
    cluster.engine("tag", "python:3.11", "registry:5000/library/python:3.11", node="m1")
    cluster.engine("push", "-q", "registry:5000/library/python:3.11", node="m1", seconds=120)
    shutil.copytree(catalog.PROJECTS / "django", work, dirs_exist_ok=True)
    compose = (work / "compose.yaml").read_text().replace("python manage.py migrate && ", "exec ")
    site.project.push("First", {"compose.yaml": compose.replace("  worker:\n", MIGRATE)})
    (tmp_path / "prod.env").write_text("POSTGRES_PASSWORD=production-password\n")
    site.run("grant", "add", STACK, "host=shop.test")
    site.follow(STACK, "--env-file", str(tmp_path / "prod.env"))
    assert request(site, "/notes/early", "-d", "kept")[0] == "201"
    sql(site, "create table bulk as select n, repeat(md5(n::text), 7) from generate_series(1, 750000) n")
    sql(site, "checkpoint")

    broken = (
        (work / "app/views.py").read_text().replace("def home(request):\n", "def home(request):\n    1/0\n")
    )
    files = {"app/migrations/0002_drop.py": DROP_COLUMN, "app/views.py": broken}
    log = site.ended(STACK, site.project.push("Drop a column", files), "failed")
    command = re.search(rf"swarmpy stack rollback --data --at \w+ {STACK}", log)[0]
    assert f"job {STACK}_migrate has run" in log
    site.notified(command)
    assert command in re.sub(r"\s+", " ", cluster.swarmpy("status", check=False).stdout)
    wait_until(
        lambda: site.rows("stack", "history", STACK)[-1]["State"] != "running", 90, "the rollback ends"
    )
    assert "All is well" not in cluster.swarmpy("status", check=False).stdout
    assert request(site, "/notes/early")[0] == "500"
    sql(site, "insert into app_note (key) values ('late')")

    assert f"volume {STACK}_data" in site.run(*shlex.split(command)[1:], "--plan")
    assert sql(site, "select key from app_note order by id") == ["early", "late"]
    output = run_beside_a_visitor(site, command)
    assert request(site, "/notes/early") == ("200", "kept")
    assert sql(site, "select key from app_note") == ["early"]
    assert "failed 1 time" not in output

    run_beside_a_visitor(site, re.search("To return to the present: (.*)", output)[1])
    assert sql(site, "select key from app_note order by id") == ["early", "late"]
    assert "(rollback to 1 with data) succeeded" in site.run("explain", "--since", "1h", STACK)
