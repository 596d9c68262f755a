"""Variables that running services got from the environment, and that a deployment would take away."""

import pytest

from swarmpy import compose
from swarmpy.compose.variables import lost_variables, names_in_effect
from tests.compose.samples import AS_DOCKER

SECRET = "hunter2"
KNOWN_FROM_SPECS = [
    "environment: [PW]",
    "environment: {PW: }",
    "environment: {PASSWORD: $PW}",
    "environment: ['URL=postgres://app:${PW}@db/app']",
    "command: redis-server --requirepass ${PW} --save 60",
    "healthcheck: {test: 'check ${PW}'}",
    "env_file: passed.env",
    "env_file: [{path: passed.env}]",
    "env_file: [{path: interpolated.env}]",
]
KNOWN_FROM_RECORD = [
    "environment: {PASSWORD: '${PW:-changeme}'}",
    "environment: {PASSWORD: '${OTHER:-${PW-changeme}}'}",
    "environment: {AUTH: '${PW:+on}'}",
    "environment: {PW: ''}",
    "labels: {key: '${PW}'}",
]


@pytest.fixture
def load(tmp_path):
    (tmp_path / "passed.env").write_text("PW\n")
    (tmp_path / "interpolated.env").write_text("PASSWORD=${PW}\n")

    def load(keys, more="", **environ):
        (tmp_path / "compose.yaml").write_text(f"services:\n  db:\n    image: db\n    {keys}\n{more}")
        reading = AS_DOCKER if "PW: ''" in keys else None  # only Docker fills in an empty value
        project = compose.load([str(tmp_path / "compose.yaml")], environ=environ, name="s", reading=reading)
        return project, compose.convert(project, "s")

    return load


def lost(before, after, *, recorded=True, **options):
    deployed = {spec["Name"]: spec for spec in before[1].services}
    found = lost_variables(*after, "s", deployed, names_in_effect(before[0]) if recorded else None, **options)
    assert SECRET not in repr((found, names_in_effect(before[0]), before[0]))
    return {item.name: item.services for item in found}


@pytest.mark.parametrize("keys", [*KNOWN_FROM_SPECS, *KNOWN_FROM_RECORD])
def test_variable_is_lost_only_if_it_was_set_and_is_not(load, keys):
    with_it, without = load(keys, PW=SECRET), load(keys)
    assert list(lost(with_it, without)) == ["PW"]
    for recorded in (True, False):
        for before, after in ((with_it, with_it), (without, without), (without, with_it)):
            assert not lost(before, after, recorded=recorded)
        assert not lost(with_it, load(keys, PW=""), recorded=recorded), "an empty value is a choice"
        assert not lost(with_it, load("user: app"), recorded=recorded), "so is a change of the file"


@pytest.mark.parametrize("keys", KNOWN_FROM_SPECS)
def test_stack_without_a_record_is_judged_by_its_specs(load, keys):
    assert lost(load(keys, PW=SECRET), load(keys), recorded=False) == {"PW": ("s_db",)}


def test_new_default_is_no_loss(load):
    before, after = (load(f"environment: {{MODE: '${{MODE:-{default}}}'}}") for default in ("debug", ""))
    assert not lost(before, after)
    assert not lost(before, after, recorded=False)


def test_value_that_equalled_the_default_is_no_loss(load):
    keys = "deploy: {replicas: '${N:-2}'}"
    assert not lost(load(keys, N="2"), load(keys))
    assert lost(load(keys, N="5"), load(keys)) == {"N": ("s_db",)}


def test_service_that_is_not_deployed_now_loses_nothing(load):
    tool = "  db.tool: {image: tool, profiles: [debug], command: 'run ${PW}'}"
    assert not lost(load("user: app", tool, PW=SECRET, COMPOSE_PROFILES="debug"), load("user: app", tool))


def test_build_argument_counts_only_for_a_build(load):
    keys = "build: {context: ., args: {TOKEN: '${PW}'}}"
    assert not lost(load(keys, PW=SECRET), load(keys))
    assert list(lost(load(keys, PW=SECRET), load(keys), builds=True)) == ["PW"]
