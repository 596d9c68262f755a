"""Generated projects, read by swarmpy and by the real `docker compose config` and `docker stack config`.

$SWARMPY_COMPOSE names another Compose program to compare with, and $SWARMPY_COMPOSE_SEEDS the number of projects.
"""

import json
import os
import re
import subprocess
from typing import Any

import pytest

from swarmpy.compose import Stack, convert, load
from tests.compose import generated
from tests.compose.normalise import normalised
from tests.compose.samples import write

MORE_SEEDS = os.environ.get("SWARMPY_COMPOSE_SEEDS")
SEEDS = (0, 1, *(pytest.param(seed, marks=pytest.mark.full) for seed in (2, 3)))
if MORE_SEEDS:
    SEEDS = range(int(MORE_SEEDS))
OTHER_COMPOSE = os.environ.get("SWARMPY_COMPOSE")
OFTEN = ["command", "env_file", "environment", "ports", "volumes", "secrets"]
if OTHER_COMPOSE:
    OFTEN.append("environment env_file")  # in Debian 13's Compose, an env file cannot refer to `environment`
DOCKER_KEYS = (
    "cap_add cap_drop command dns dns_search entrypoint hostname init read_only "
    "stop_grace_period sysctls ulimits user working_dir"
)
"""The keys for which the generator writes only what `docker stack` accepts and swarmpy reads in the same way."""


def resolved(command: list[str], environ: dict[str, str], *, interpolate: bool) -> Stack:
    """Convert the single file, in long forms, that `command` prints."""
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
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


def is_warned_of(name: str, definitions: list[Any], warnings: list[str]) -> bool:
    """Whether a warning is about the service's line, or about one of its env files."""
    places = [rf"\w+\.yaml:{int(name[1:]) + 2}:", *re.findall(r"\w+\.env", json.dumps(definitions))]
    return any(re.match("|".join(places), warning) for warning in warnings)


@pytest.mark.debian13
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    "layering", ["single", "override", "extends", *(["include"] if OTHER_COMPOSE else [])]
)
def test_the_result_is_that_of_compose_or_a_warning_says_so(
    layering: str, seed: int, debian13_env: dict[str, str]
) -> None:
    """Debian 13's Compose cannot override what it includes."""
    files, cases = generated.project(seed, layering, [*generated.KEYS, *OFTEN * 5])
    environ = {key: debian13_env[key] for key in ("PATH", "DOCKER_CONFIG", "DOCKER_HOST")} | generated.ENVIRON
    program = [OTHER_COMPOSE] if OTHER_COMPOSE else ["docker", "compose"]
    command = [*program, "-p", "shop", *(f"--file={name}" for name in files), "config", "--format=json"]
    theirs = resolved(command, environ, interpolate=True)
    ours = convert(load(files, environ=generated.ENVIRON, name="shop"), "shop")
    compared = 0
    for our, their in zip(ours.services, theirs.services, strict=True):
        name = our["Name"].removeprefix("shop_")
        if not is_warned_of(name, cases[name], ours.warnings):
            assert meaning(our) == meaning(their), cases[name]
            compared += 1
    assert compared > len(cases) / 2


@pytest.mark.docker_cli
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("layering", ["single", "override"])
def test_the_result_is_that_of_docker_stack(layering: str, seed: int) -> None:
    unmerged = (
        ["configs", "logging", "secrets"] if layering == "single" else []
    )  # Docker's merge loses entries
    files, cases = generated.project(seed, layering, [*DOCKER_KEYS.split(), *unmerged] * 4)
    here = os.getcwd()
    environ = {"PATH": os.environ["PATH"], "DOCKER_CONFIG": here, "DOCKER_HOST": f"unix://{here}/none"}
    command = ["docker", "stack", "config", *(f"--compose-file={name}" for name in files)]
    theirs = resolved(command, environ | generated.ENVIRON, interpolate=False)
    ours = convert(load(files, environ=generated.ENVIRON, name="shop"), "shop")
    for our, their in zip(ours.services, theirs.services, strict=True):
        assert our == their, cases[our["Name"].removeprefix("shop_")]
