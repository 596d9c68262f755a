"""What the containers of a commit get from its env files and from the stored variables."""

import pytest

from swarmpy.compose import convert
from swarmpy.compose import load as load_project
from swarmpy.compose.reading import environment_of
from swarmpy.features.git.adapter import loader
from swarmpy.features.git.port import LoadOptions
from swarmpy.model.objects import EnvSettings
from tests.compose.samples import AS_DOCKER

WEB = "services:\n  web:\n    image: web\n"
DOTENV = f"{WEB}    env_file: .env\n"
PLACEHOLDER = {"compose.yaml": DOTENV, ".env": "KEY=changethis\nTITLE=Shop\n"}
STORED = {"KEY": "real", "EXTRA": "it's $5"}
CONFIRMED = EnvSettings(confirmed=tuple(STORED))


@pytest.fixture
def load(tmp_path, monkeypatch):
    root = tmp_path / "checkout"
    (tmp_path / "empty").touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(loader, "DIRECTORY", str(root))
    monkeypatch.setattr(loader, "EMPTY_FILE", str(tmp_path / "empty"))

    def load(commit_files, **options):
        for name, text in commit_files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        return loader.load(LoadOptions(stack="shop", **options))[0]

    return load


def specs(project):
    assert project.error == ""
    return {spec["Name"]: spec for spec in project.request["Services"]}


def env(project, service="web"):
    return environment_of(specs(project)[f"shop_{service}"])


@pytest.mark.parametrize("entry", [".env", "./sub/../.env", "[{path: .env}]", "[{path: .env, format: raw}]"])
def test_stored_values_lie_over_the_committed_file(load, entry):
    found = load(
        PLACEHOLDER | {"compose.yaml": f"{WEB}    env_file: {entry}\n"}, variables=STORED, env=CONFIRMED
    )
    assert (env(found), found.warnings) == (STORED | {"TITLE": "Shop"}, ())


@pytest.mark.parametrize("entry", [".env", "[{path: .env, required: false}]"])
@pytest.mark.parametrize("path", ["compose.yaml", "deploy/prod.yaml"])
def test_stored_values_serve_as_a_dotenv_that_is_not_committed(load, entry, path):
    files = {path: f"{WEB}    env_file: {entry}\n  other: {{image: web}}\n"}
    found = load(files, files=(path,), variables=STORED, commit="abc")
    assert (env(found), env(found, "other")) == (STORED, {})


def test_one_error_has_the_command_for_each_missing_file(load):
    files = {
        "compose.yaml": f"include: [{{path: db.yaml, env_file: db.env}}]\n{WEB}    env_file: [.env, my api/.env]\n",
        "db.yaml": "services: {db: {image: db, environment: [B=$B]}}",
    }
    error = load(files).error
    for flags in ("", "--path 'my api/.env' ", "--path db.env "):
        assert f"`swarmpy stack env set {flags}--env-file FILE --no-deploy shop`" in error
    assert (
        "set --previews --env-file FILE --no-deploy main`" in load({}, is_preview=True, parent="main").error
    )
    stored = EnvSettings(files={"my api/.env": {"A": "1"}, "db.env": {"B": "2"}})
    found = load({}, variables=STORED, env=stored)
    assert (env(found), env(found, "db"), found.warnings) == (STORED | {"A": "1"}, {"B": "2"}, ())


def test_another_committed_file_is_named_until_a_value_is_stored_for_it(load):
    files = {"compose.yaml": f"{WEB}    env_file: [{{path: a.env}}]\n", "a.env": "KEY=changethis\nURL=x:$KEY"}
    [warning] = load(files, variables={"KEY": "real"}).warnings
    assert "a.env overrules the stored KEY" in warning
    found = load({}, env=EnvSettings(files={"a.env": {"KEY": "real"}}))
    assert (env(found), found.warnings) == ({"KEY": "real", "URL": "x:real"}, ())


def test_a_variable_of_the_unread_dotenv_is_named(load):
    files = {"compose.yaml": WEB + "    environment: [A, 'S=${SIGNUP:-open}']\n", ".env": "SIGNUP=closed"}
    found = load(files, variables={"A": "1"})
    assert env(found) == {"A": "1", "S": "open"}
    assert "variable SIGNUP takes its default" in found.warnings[0]
    found = load({}, variables={"A": "1"}, env=EnvSettings(reads_dotenv=True))
    assert (env(found), found.warnings) == ({"A": "1", "S": "closed"}, ())


@pytest.mark.parametrize("entry", [".env", "[{path: .env, required: false}]"])
@pytest.mark.parametrize("is_preview", [False, True])
def test_a_stack_that_runs_keeps_its_values_until_they_are_confirmed(load, entry, is_preview):
    files = PLACEHOLDER if entry == ".env" else {}
    deployed = specs(load(files | {"compose.yaml": f"{WEB}    env_file: {entry}\n"}, is_preview=is_preview))
    options = {"variables": STORED, "deployed": deployed, "is_preview": is_preview}
    found = load({}, **options)
    assert specs(found) == deployed
    [warning] = found.warnings
    assert "EXTRA, KEY" in warning
    assert "--use-stored" in warning
    assert env(load({}, env=CONFIRMED, **options)).items() >= STORED.items()


def test_no_commit_switches_a_password(load, tmp_path):
    options = {"variables": STORED, "deployed": specs(load(PLACEHOLDER))}
    assert env(load({}, variables=STORED))["KEY"] == "changethis"  # after `stack rm`
    added = load({"compose.yaml": f"{DOTENV}  job: {{image: web, env_file: .env}}\n"}, **options)
    assert env(added, "job")["KEY"] == "changethis"
    (tmp_path / "checkout/.env").unlink()
    assert env(load({}, **options))["KEY"] == "changethis"


def test_a_new_preview_starts_with_the_stored_values_and_keeps_them(load):
    first = load(PLACEHOLDER, variables=STORED, is_preview=True)
    assert env(first).items() >= STORED.items()
    assert env(load({}, variables=STORED, is_preview=True, deployed=specs(first))) == env(first)


def test_a_file_that_leaves_out_a_variable_does_not_bring_the_placeholder_back(load):
    deployed = specs(load(PLACEHOLDER, variables=STORED, env=CONFIRMED))
    assert "(EXTRA, KEY)" in load({}, variables={"NEW": "1"}, erased=STORED, deployed=deployed).error


def test_only_a_variable_that_was_removed_by_name_may_be_missing(load):
    first = load({"compose.yaml": WEB + "    environment: ['A=${A:-1}']\n"}, variables={"A": "2"})
    options = {"deployed": specs(first), "recorded": ("A",)}
    assert "not set (A)" in load({}, **options).error
    assert env(load({}, env=EnvSettings(removed=("A",)), **options)) == {"A": "1"}


def test_what_has_no_effect_is_named(load):
    compose = f"{WEB}    environment: [FIXED=1]\n    secrets: [s]\nsecrets: {{s: {{environment: USED}}}}\n"
    values = {"FIXED": "2", "TYPO": "1", "USED": "1"}
    found = load({"compose.yaml": compose}, variables=values, env=EnvSettings(files={"typo.env": {}}))
    assert "without effect: FIXED, TYPO." in found.warnings[0]
    assert "typo.env has no effect" in found.warnings[1]


def test_a_build_that_expects_to_copy_the_dotenv_is_told_how_to_get_its_values(load):
    files = {"compose.yaml": f"{WEB}    build: .\n", "Dockerfile": "FROM a\nARG URL\nCOPY . .\n"}
    [warning] = load(files, variables={"URL": "x"}).warnings
    assert "`build.args`" in warning
    found = load({"compose.yaml": f"{WEB}    build: {{context: ., args: [URL]}}\n"}, variables={"URL": "x"})
    assert (found.sections[0].arguments, found.warnings) == ({"URL": "x"}, ())


def test_the_commit_is_interpolated_and_does_not_replace_the_dotenv(load):
    files = {
        "compose.yaml": f"{WEB}    environment: [V=$A-$SWARMPY_COMMIT]\n",
        ".env": "A=1\nSWARMPY_COMMIT=dev",
    }
    assert env(load(files, commit="abc")) == {"V": "1-abc"}


@pytest.mark.parametrize("dotenv", [None, "", "KEY=changethis", "KEY=", "KEY", "KEY=real\nURL=$EXTRA"])
@pytest.mark.parametrize("order", ["a.env, {}", "{}, a.env"])
def test_an_upgraded_stack_gets_what_it_would_without_the_overlay(load, dotenv, order):
    def without_overlay():
        project = load_project([], environ=STORED, env_files=[loader.EMPTY_FILE], reading=AS_DOCKER)
        return {spec["Name"]: spec for spec in convert(project, "shop").services}

    entries = order.format("{path: .env, required: false}")
    load({"compose.yaml": f"{WEB}    env_file: [{entries}]\n", "a.env": "KEY=first"})
    if dotenv is not None:
        load({".env": dotenv})
    deployed = without_overlay()
    for commit in ({}, {"a.env": "KEY=second"}):
        assert specs(load(commit, variables=STORED, deployed=deployed)) == without_overlay()


def test_a_new_stack_reads_quotes_as_compose_does_and_any_stack_keeps_its_reading(load):
    files = {"compose.yaml": DOTENV, ".env": 'TITLE="My shop" # shown\nURL=db/${TITLE}\n'}
    new, old = load(files, compose_env_files=True), load(files)
    assert (env(new), new.warnings) == ({"TITLE": "My shop", "URL": "db/My shop"}, ())
    assert env(old) == {"TITLE": '"My shop" # shown', "URL": "db/${TITLE}"}
    for running in (new, old):
        assert env(load(files, deployed=specs(running))) == env(running)
    both = specs(old) | {"shop_other": specs(new)["shop_web"]}
    assert env(load(files, deployed=both)) == env(old)


def test_an_override_file_is_skipped_without_advice_to_add_it(load):
    files = {"compose.yaml": WEB, "compose.override.yaml": "services: {web: {environment: [A=1]}}"}
    project = load(files)
    assert env(project) == {}
    assert project.warnings == (
        "compose.override.yaml:1: this file is skipped, as it may be meant for development",
    )
    assert env(load(files, reads_override=True)) == {"A": "1"}
    assert load({"compose.yaml": "services: {web: {}}"}).warnings == ()


def test_compose_file_may_be_committed_or_stored(load):
    files = {"compose.yaml": WEB, "prod.yaml": "services: {web: {environment: [A=1]}}"}
    stored = load(files, variables={"COMPOSE_FILE": "compose.yaml:prod.yaml"})
    assert (env(stored), stored.warnings) == ({"A": "1"}, ())
    assert env(load({".env": "COMPOSE_FILE=compose.yaml:prod.yaml"})) == {"A": "1"}
    assert env(load({}, keeps="deployed")) == {}


def test_a_stored_value_with_braces_is_recognised_in_the_running_service(load):
    stored = {"KEY": "a{{b"}
    first = specs(load(PLACEHOLDER, variables=stored, env=EnvSettings(confirmed=("KEY",))))
    assert specs(load({}, variables=stored, deployed=first)) == first
