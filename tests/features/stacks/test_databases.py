"""A change that an existing database ignores is pointed out, and so is a published database."""

import pytest

from swarmpy.model.databases import major_change
from tests.features.stacks.harness import StackHarness, file, service

DATA = "/var/lib/postgresql/data"


def warnings(h, container, target=DATA, files=(), **fields):
    mounts = [{"Type": "volume", "Source": "s_data", "Target": target}]
    steps = h.deploy(service("db", mounts=mounts, container=container, **fields), files=files)
    return " ".join(text for step in steps for text in step.warnings)


@pytest.mark.parametrize(("target", "is_database"), [(DATA, True), ("/pg", True), ("/data", False)])
def test_a_new_password(target, is_database):
    h = StackHarness()
    first, same, changed = (
        warnings(h, {"Env": ["PGDATA=/pg/17", f"POSTGRES_PASSWORD={value}"]}, target)
        for value in ("hidden1", "hidden1", "hidden2")
    )
    assert "no effect" not in first + same
    assert ("POSTGRES_PASSWORD has no effect" in changed) == is_database
    assert "hidden" not in changed


def test_a_new_secret_and_script():
    h = StackHarness()
    container = {
        "Env": ["POSTGRES_PASSWORD_FILE=/run/secrets/key"],
        "Secrets": [{"SecretName": "key", "File": {"Name": "key"}}],
        "Configs": [{"ConfigName": "sql", "File": {"Name": "/docker-entrypoint-initdb.d/a.sql"}}],
    }
    for data in (b"1", b"2"):
        text = warnings(h, container, files=(file("secret", "key", data), file("config", "sql", data)))
    assert "a.sql, POSTGRES_PASSWORD_FILE has no effect" in text


@pytest.mark.parametrize(
    ("image", "what"), [("postgres:17", "PostgreSQL"), ("app:1", "what may be PostgreSQL")]
)
def test_a_port_that_needs_no_grant_is_pointed_out_once(image, what):
    h = StackHarness()
    texts = [warnings(h, {"Image": image}, EndpointSpec={"Ports": [{"TargetPort": 5432}]}) for _ in range(2)]
    assert [f"opens {what}" in text for text in texts] == [True, False]


@pytest.mark.parametrize(("image", "is_database"), [("postgres:17", True), ("app:1", False)])
def test_a_restart_names_its_variable(image, is_database):
    h = StackHarness()
    notes = []
    for port in (2525, 2525, 587):
        [step] = h.deploy(service("db", container={"Image": image, "Env": ["A=1", f"SMTP_PORT={port}"]}))
        notes.append(" ".join(step.notes))
    assert notes[:2] == ["", ""]
    assert ("PostgreSQL restarts for the change of SMTP_PORT, and" in notes[2]) == is_database
    assert "587" not in notes[2]


@pytest.mark.parametrize(
    ("old", "new", "change"),
    [
        ("postgres:16.4-alpine", "postgres:17", ("16", "17")),
        ("postgres:16.4", "postgres:16.9-alpine", None),
        ("postgres:9.5", "postgres:9.6", ("9.5", "9.6")),
        ("postgres:16", "postgres:latest", None),
        ("postgres:16", "pgvector/pgvector:0.8.0-pg16", None),
        ("postgis/postgis:16-3.4", "postgis/postgis:17-3.4", ("16", "17")),
        ("timescale/timescaledb:2.14.2-pg15", "timescale/timescaledb:latest-pg16", ("15", "16")),
        ("mysql:8.0.40", "mysql:8.4", ("8.0", "8.4")),
        ("mysql:8", "mysql:8.4", None),
        ("localhost:5000/redis:7.2", "localhost:5000/redis:7.4", None),
        ("mysql:8.0", "mariadb:11.4", None),
        ("app:1", "app:2", None),
    ],
)
def test_the_major_version_in_a_tag(old, new, change):
    found = major_change(old, new)
    assert (found and found[1:]) == change


def test_a_new_major_version_is_named_once_with_its_recipe():
    h = StackHarness()
    first, changed, again = (warnings(h, {"Image": f"postgres:{tag}"}) for tag in ("16", "17", "17.1"))
    assert "major version" not in first + again
    assert "PostgreSQL changes from major version 16 to 17" in changed
    assert "pg_dump" in changed
