"""Generated projects, read by swarmpy and by the real `docker compose config` and `docker stack config`.

$SWARMPY_COMPOSE_SEEDS sets the number of projects.
"""

import json
import os
import re
import subprocess
from typing import Any

import pytest

from swarmpy.compose import Stack, convert, load
from swarmpy.compose.problems import Problems
from tests import docker_compose
from tests.compose import generated
from tests.compose.normalise import normalised
from tests.compose.samples import AS_DOCKER, write

MORE_SEEDS = os.environ.get("SWARMPY_COMPOSE_SEEDS")
SEEDS = (0, 1, *(pytest.param(seed, marks=pytest.mark.full) for seed in (2, 3)))
if MORE_SEEDS:
    SEEDS = range(int(MORE_SEEDS))
OFTEN = [
    "command",
    "entrypoint",
    "env_file",
    "environment",
    "environment env_file",
    "networks",
    "ports",
    "volumes",
    "secrets",
]
DOCKER_KEYS = (
    "cap_add cap_drop command dns dns_search entrypoint hostname init read_only "
    "stop_grace_period sysctls ulimits user working_dir"
)
"""The keys for which the generator writes only what `docker stack` accepts and swarmpy reads in the same way."""


def resolved(command: list[str], *, interpolate: bool) -> Stack:
    """Convert the single file, in long forms, that `command` prints."""
    here = os.getcwd()
    environ = {"PATH": os.environ["PATH"], "DOCKER_CONFIG": here, "DOCKER_HOST": f"unix://{here}/none"}
    done = subprocess.run(
        command, env=environ | generated.ENVIRON, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return convert(load([write("resolved.yaml", done.stdout)], environ={}, interpolate=interpolate), "shop")


def meaning(spec: dict[str, Any]) -> dict[str, Any]:
    """A spec without the order and repetitions of its sets, and with one spelling of each path."""

    def text(item: Any) -> str:
        return json.dumps(item, sort_keys=True).replace("/run/secrets/", "").replace('/"', '"')

    return {
        path: set(map(text, value)) if isinstance(value, list) and not is_command else value
        for path, value in normalised(spec).items()
        for is_command in [path.endswith(("Command", "Args", "Test"))]
    }


@pytest.mark.compose
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("layering", ["single", "override", "extends", "include"])
def test_the_result_is_that_of_compose_unless_it_cuts_a_command_short(layering: str, seed: int) -> None:
    files, cases = generated.project(seed, layering, [*generated.KEYS, *OFTEN * 5])
    flags = [f"--file={name}" for name in files]
    theirs = resolved([str(docker_compose.PROGRAM), "-p", "shop", *flags, "config"], interpolate=True)
    problems = Problems()
    ours = convert(load(files, environ=generated.ENVIRON, name="shop", problems=problems), "shop")
    refused = dict(re.findall(r"services\.(\w+)\.\w+: Compose would drop `(.)`", "\n".join(problems.errors)))
    assert len(refused) == len(problems.errors)
    assert ours.networks == theirs.networks
    for our, their in zip(ours.services, theirs.services, strict=True):
        name = our["Name"].removeprefix("shop_")
        if name in refused:  # ours has the text as its one word
            assert command_text(their).count(refused[name]) < command_text(our).count(refused[name])
        else:
            assert meaning(our) == meaning(their), cases[name]


def command_text(spec: dict[str, Any]) -> str:
    container = spec["TaskTemplate"]["ContainerSpec"]
    return " ".join([*container.get("Command", ()), *container.get("Args", ())])


@pytest.mark.docker_cli
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("layering", ["single", "override"])
def test_the_result_is_that_of_docker_stack(layering: str, seed: int) -> None:
    unmerged = (
        ["configs", "logging", "secrets"] if layering == "single" else []
    )  # Docker's merge loses entries
    files, cases = generated.project(seed, layering, [*DOCKER_KEYS.split(), *unmerged] * 4, for_docker=True)
    command = ["docker", "stack", "config", *(f"--compose-file={name}" for name in files)]
    theirs = resolved(command, interpolate=False)
    ours = convert(load(files, environ=generated.ENVIRON, name="shop", reading=AS_DOCKER), "shop")
    for our, their in zip(ours.services, theirs.services, strict=True):
        assert our == their, cases[our["Name"].removeprefix("shop_")]
