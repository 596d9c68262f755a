"""A change that an existing database ignores is pointed out, and so is a published database."""

import pytest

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
