"""`--env-file` means what it does in Compose, and warnings name the variables where that surprises."""

import json
import subprocess
from pathlib import Path

import pytest

from swarmpy.cli.main import main
from swarmpy.compose import load
from tests.compose.samples import write
from tests.features.git.server import Project

COMPOSE = """\
services:
  web:
    image: web
    env_file: [.env, later.env]
    environment: [PASSED, 'MODE=${SIGNUP:-open}', 'P=${PORT:-80}']
  job: {image: web, env_file: .env, environment: [PASSED, LATER]}
"""


@pytest.fixture
def project():
    write(".env", "KEY=changethis\nPASSED=changethis\nLATER=changethis\nSAME=1\nSIGNUP=closed\nPORT=80\n")
    write("later.env", "LATER=real\n")
    write("prod.env", "KEY=real\nPASSED=real\nLATER=real\nSAME=1\n")
    return load([write("compose.yaml", COMPOSE)], environ={}, env_files=["prod.env"])


def test_warnings_name_exactly_the_variables_that_differ(project):
    overruled, unread = project.warnings
    assert overruled.startswith("compose.yaml:4: env_file .env overrules --env-file for KEY, as")
    assert unread.startswith("compose.yaml:5: variable SIGNUP takes its default")
    assert not any(value in overruled + unread for value in ("changethis", "real", "closed"))
    assert load([], environ={}).warnings == []


@pytest.mark.debian13
def test_the_values_are_those_of_compose(project, debian13_env):
    environ = {key: debian13_env[key] for key in ("PATH", "DOCKER_CONFIG", "DOCKER_HOST")}
    command = ["docker", "compose", "--env-file", "prod.env", "config", "--format=json"]
    theirs = json.loads(subprocess.check_output(command, env=environ))["services"]
    for name, service in project.model["services"].items():
        assert service["environment"] == theirs[name]["environment"]


@pytest.mark.ssh
def test_a_checkout_provides_its_commit_unless_the_user_does(capfd, monkeypatch):
    repository = Project(Path.cwd() / "git")
    commit = repository.push("First", {"compose.yaml": "services: {web: {image: 'web:$SWARMPY_COMMIT'}}"})
    for expected in (commit, "mine"):
        assert main(["stack", "config", "-c", "git/work/compose.yaml"]) == 0
        assert f"web:{expected}" in capfd.readouterr().out
        monkeypatch.setenv("SWARMPY_COMMIT", "mine")
