"""The unset variables that would give a new service an empty password."""

import pytest

from swarmpy import compose
from swarmpy.compose.passwords import unset_passwords


@pytest.fixture
def unset(tmp_path):
    (tmp_path / "db.env").write_text("URL=db://app:${DB_PASSWORD}@db\n")
    (tmp_path / "base.yaml").write_text("services: {base: {image: db, environment: {A: $DB_PASSWORD}}}")

    def unset(keys, override="{}", deployed=(), **environ):
        config = "configs: {sql: {content: 'PASSWORD $DB_PASSWORD'}}"
        (tmp_path / "a.yaml").write_text(f"services:\n  db:\n    image: db\n    {keys}\n{config}")
        (tmp_path / "b.yaml").write_text(f"services: {{db: {override}, new: {{image: app}}}}")
        project = compose.load(
            [str(tmp_path / "a.yaml"), str(tmp_path / "b.yaml")], environ=environ, name="s"
        )
        return list(unset_passwords(project, "s", deployed))

    return unset


@pytest.mark.parametrize(
    "keys",
    [
        "environment: {A: $DB_PASSWORD}",
        "environment: ['URL=db://app:${DB_PASSWORD}@db']",
        "environment: {A: '${OTHER:-${DB_PASSWORD}}'}",
        "command: redis-server --requirepass ${DB_PASSWORD}",
        "env_file: [{path: db.env}]",
        "extends: {file: base.yaml, service: base}",
        "configs: [sql]",
    ],
)
def test_only_a_new_service_without_a_value_counts(unset, keys):
    assert unset(keys) == ["DB_PASSWORD"]
    assert unset(keys, DB_PASSWORD="") == unset(keys, deployed=["s_db"]) == []


@pytest.mark.parametrize(
    ("keys", "override"),
    [
        ("environment: {A: '${DB_PASSWORD:-}', B: '${DB_PASSWORD-x}', C: '${DB_PASSWORD:+on}'}", "{}"),
        ("environment: [DB_PASSWORD]", "{}"),
        ("environment: {A: $DB_PASSWORD}", "{environment: {A: fixed}}"),
        ("command: serve --password $DB_PASSWORD", "{command: other}"),
        ("env_file: [{path: db.env}]", "{environment: {URL: fixed}}"),
        ("environment: {A: $DB_PASSWORD}", "{profiles: [local]}"),
        ("build: {args: {A: $DB_PASSWORD}}", "{}"),
    ],
)
def test_what_starts_no_service_with_an_empty_password(unset, keys, override):
    assert unset(keys, override) == []


def test_which_names_are_those_of_passwords(unset):
    names = ["JWT_SECRET", "PGPASSWORD", "ROOT_PASSWD", "SECRET_KEY_BASE", "secretKey"]
    entries = ", ".join(f"V{name}=${name}" for name in (*names, "SECRETARY", "SECRETS_DIR", "API_KEY"))
    assert unset(f"environment: [{entries}]") == names
    assert unset("environment: {ADMIN_PASSWORD: $PW, SECRET_FILE: /run/$NAME}") == ["PW"]
