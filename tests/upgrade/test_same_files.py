"""After an upgrade, deploying the files that the previous release deployed changes no service's tasks."""

import subprocess
import sys
from contextlib import chdir
from pathlib import Path

import msgspec
import pytest

from swarmpy.plan.levels import gate_is_open
from swarmpy.state import serialization
from tests.compose import generated
from tests.upgrade import in_memory, release
from tests.upgrade.in_memory import Outcome, Project

KEYS = (
    "command command entrypoint env_file environment labels mem_reservation networks secrets configs user "
    "volumes read_only healthcheck cap_add dns stop_grace_period"
)
BASE = """
services:
  web:
    image: web
    command: "serve && clean #up"
    entrypoint: []
    post_start: [{command: "a | b"}]
    environment: {FORMAT: '{{"a"}}', NAME: "${COMPOSE_PROJECT_NAME:-other}"}
    env_file: [a.env, b.env]
    ports: ["8000-8002:80", "81:81"]
    networks: {default: {aliases: [old]}}
  tool: {image: tool, cgroup: private, cap_add: [ALL], cap_drop: [ALL, NET_RAW], mem_reservation: 8m}
  db: {image: db, volumes: ["data:/data", "bound:/bound", "relative:/relative"]}
volumes:
  data: {name: named}
  bound: {driver_opts: {type: none, o: bind, device: /srv/bound}}
  relative: {driver: local, driver_opts: {type: none, o: bind, device: ./relative}}
"""
OVERRIDE = """
services:
  web: {env_file: [a.env], ports: ["81:82"], networks: {default: {aliases: [new]}}}
volumes:
  data: {labels: {a: b}}
"""
WRITTEN = {"base.yaml": BASE, "top.yaml": OVERRIDE, "a.env": 'A="1"\n', "b.env": "A=2\n"}


def deployed_by_the_release(folder: Path, projects: list[Project]) -> list[Outcome]:
    prefix = release.check_out(folder, release.LATEST, "tests/*.py")
    command = [*prefix, sys.executable, in_memory.__file__]
    printed = subprocess.check_output(command, input=msgspec.json.encode(projects))
    return msgspec.json.decode(printed, type=list[Outcome])


def running(state):
    """Return each service's template, ports and tasks. A constraint that the tasks satisfy replaces none."""
    return {
        service.name: (
            msgspec.to_builtins(service.requested.view.task_template) | {"Placement": None},
            service.requested.view.ports,
            {task.id for task in state.tasks_of(service.id)},
        )
        for service in state.services
    }


async def check(rig, project: Project, outcome: Outcome) -> None:
    assert outcome.error == "", outcome.error
    stored = serialization.load(outcome.state)
    assert not gate_is_open(stored)
    in_memory.start_from(rig, stored)
    assert gate_is_open(rig.control.current)
    for _ in range(2):  # the first deployment sets the labels by which the second reads the files
        assert await in_memory.deploy(rig, project) == ""
        assert running(rig.control.current) == running(stored), project


def projects_in(folder: Path, seed: int) -> list[Project]:
    """Write a project with each known difference and a generated one, and list the ways to deploy them."""
    folder.mkdir()
    with chdir(folder):
        files, _ = generated.project(seed, "override", KEYS.split())
    (folder / "written").mkdir()
    for name, text in WRITTEN.items():
        (folder / "written" / name).write_text(text)
    return [
        Project(str(directory), tuple(files), generated.ENVIRON, has_data, is_followed)
        for directory in ([folder] if seed else [folder, folder / "written"])
        for has_data in (False, True)
        for is_followed in (False, True)
    ]


@pytest.mark.parametrize(
    "seeds", [[0], pytest.param(range(1, 9), marks=pytest.mark.full)], ids=["one", "more"]
)
async def test_the_same_files_change_no_task(tmp_path, seeds):
    projects = [project for seed in seeds for project in projects_in(tmp_path / str(seed), seed)]
    outcomes = deployed_by_the_release(tmp_path / "release", projects)
    async with in_memory.cluster() as rig:
        for project, outcome in zip(projects, outcomes, strict=True):
            await check(rig, project, outcome)
