"""Differential tests: what `docker stack config` makes of the files converts to the same specs."""

import os
import subprocess
from pathlib import Path

import pytest

from swarmpy.compose import convert, load
from tests.compose.samples import AS_DOCKER, OVERRIDE, bodies, write, write_full

pytestmark = pytest.mark.docker_cli


def docker_config(files: list[str]) -> str:
    here = Path.cwd()
    environ = {"PATH": os.environ["PATH"], "DOCKER_CONFIG": str(here), "DOCKER_HOST": f"unix://{here}/none"}
    command = ["docker", "stack", "config", *(f"--compose-file={name}" for name in files)]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    # Docker prints `env_file` although it has already folded it into `environment`.
    return done.stdout.replace("    env_file:\n      - web.env\n", "")


@pytest.mark.parametrize("overrides", [[], [OVERRIDE]], ids=["one file", "override"])
def test_docker_reads_the_files_the_same_way(overrides: list[str]) -> None:
    files = [write_full(), *(write("override.yaml", text) for text in overrides)]
    theirs = load([write("docker.yaml", docker_config(files))], environ={}, interpolate=False)
    assert bodies(convert(load(files, environ={}, reading=AS_DOCKER), "s")) == bodies(convert(theirs, "s"))


def test_docker_loads_our_normalised_output() -> None:
    project = load([write_full()], environ={})
    text = docker_config([write("ours.yaml", project.dump())])
    theirs = load([write("docker.yaml", text)], environ={}, interpolate=False)
    assert bodies(convert(project, "s")) == bodies(convert(theirs, "s"))
