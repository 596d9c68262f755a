"""What a commit does to data that is not in a named volume, on real Engines."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(600)]

DOCKERFILE = "FROM registry:5000/sleeper\nCOPY code seed /data/\nVOLUME /data\n"
COMPOSE = """
x-fast: &fast {stop_grace_period: 1s, deploy: {update_config: {monitor: 1s}}}
services:
  app: {<<: *fast, build: ., volumes: ["db:/db"]}
  backup: {<<: *fast, image: registry:5000/sleeper, volumes_from: [app]}
volumes:
  db:
"""


@pytest.mark.parametrize("site", [1], indirect=True)
def test_commit_keeps_an_image_volume_and_names_a_database_outside_it(site: Site, tmp_path: Path) -> None:
    with closing(sqlite3.connect(database := tmp_path / "original")) as connection:
        connection.execute("create table notes (text)")
    site.project.push("First", {"compose.yaml": COMPOSE, "Dockerfile": DOCKERFILE, "code": "1", "seed": "1"})
    site.follow("shop")
    site.run("exec", "shop_app", "sh", "-c", "mkdir -p /app/db; printf x >/data/seed; printf y >/db/file")
    site.run("cp", str(database), "shop_app:/app/db/notes.db")

    log = site.ended("shop", site.project.push("Second", {"code": "2", "seed": "2"}), "succeeded")
    for service in ("shop_app", "shop_backup"):
        assert site.run("exec", service, "cat", "/data/code", "/data/seed", "/db/file") == "2xy"
    assert "add the mount VOLUME:/app/db " in log
    site.run("cp", log.partition("'swarmpy cp ")[2].split()[0], str(tmp_path / "fetched"))
    assert (tmp_path / "fetched/notes.db").read_bytes() == database.read_bytes()

    typo = COMPOSE.replace('"db:/db"', '"db:/db", "shop_bd:/more"') + "  shop_bd: {external: true}\n"
    log = site.ended("shop", site.project.push("Third", {"compose.yaml": typo}), "failed")
    assert "shop_bd exists on no node; existing volumes: shop_db" in log
