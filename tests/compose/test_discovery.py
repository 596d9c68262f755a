"""The files of a project for which no flag names any."""

import pytest

from swarmpy.compose import ComposeError, convert, load
from swarmpy.compose.errors import UnchosenOverride
from swarmpy.compose.reading import Reading
from swarmpy.compose.variables import lost_variables, names_in_effect
from tests.compose.samples import service, write


def user(**options) -> str:
    return load([], **{"environ": {}} | options).model["services"]["a"]["user"]


def test_the_override_file_is_read_only_if_it_was_chosen() -> None:
    write("docker-compose.yml", service("user: base"))
    assert user(reads_override=None) == "base"
    with pytest.raises(ComposeError, match="override file, which is missing"):
        user(reads_override=True)
    write("compose.override.yaml", service("user: override"))
    assert (user(reads_override=True), user(reads_override=False)) == ("override", "base")
    with pytest.raises(UnchosenOverride):
        user(reads_override=None)


def test_compose_file_replaces_the_default_files() -> None:
    write("compose.yaml", service("user: default"))
    write("compose.override.yaml", "")
    write("sub/a.yaml", service("user: a"))
    write("b.yaml", service("user: $A-$B"))
    write(".env", "COMPOSE_FILE=sub/a.yaml:b.yaml\nA=here")
    write("sub/.env", "A=there\nB=there")
    assert user(reads_override=None) == "here-there"
    assert user(environ={"COMPOSE_FILE": "b.yaml,sub/a.yaml", "COMPOSE_PATH_SEPARATOR": ","}) == "a"
    assert load(["compose.yaml"], environ={}).model["services"]["a"]["user"] == "default"
    with pytest.raises(ComposeError, match=r'COMPOSE_FILE names "c\.yaml"'):
        user(environ={"COMPOSE_FILE": "c.yaml"})


def test_compose_env_files_replaces_dotenv_and_yields_to_the_flag() -> None:
    write("compose.yaml", service("user: $A$B"))
    write(".env", "A=dot\nCOMPOSE_ENV_FILES=1.env")
    write("1.env", "A=1\nB=1")
    write("2.env", "B=2")
    environ = {"COMPOSE_ENV_FILES": "1.env,2.env"}
    assert (user(), user(environ=environ), user(environ=environ, env_files=["2.env"])) == ("dot", "12", "2")


def test_a_stack_with_dockers_reading_keeps_its_files() -> None:
    write("docker-compose.yaml", service("user: yaml"))
    write("docker-compose.yml", service("user: yml"))
    environ = {"COMPOSE_FILE": "other.yaml", "COMPOSE_ENV_FILES": "other.env"}
    project = load([], environ=environ, reading=Reading(keeps="deployed"))
    assert (project.model["services"]["a"]["user"], user()) == ("yaml", "yml")
    assert [text.split()[0] for text in project.warnings[:2]] == ["COMPOSE_ENV_FILES", "COMPOSE_FILE"]


def test_a_deployment_without_compose_file_has_lost_that_variable() -> None:
    write("compose.yaml", service(""))
    write("prod.yaml", service("user: prod"))
    before = load([], environ={"COMPOSE_FILE": "compose.yaml:prod.yaml"})
    deployed = {"s_a": convert(before, "s").services[0]}
    for files, lost in (([], ["COMPOSE_FILE"]), (["compose.yaml"], [])):
        after = load(files, environ={})
        found = lost_variables(after, convert(after, "s"), "s", deployed, names_in_effect(before))
        assert [item.name for item in found] == lost
