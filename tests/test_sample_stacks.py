"""The sample stacks load without a warning, and a cluster admits them."""

import base64
import json
import shutil
import subprocess
from pathlib import Path

import pytest

from swarmpy import compose
from swarmpy.features.stacks.plan import deploy
from swarmpy.model.commands import CreateFile
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import PlanHarness, submit


@pytest.mark.parametrize("name", ["from-compose", "from-source", "hello", "traefik", "web-db"])
def test_a_sample_is_admitted(name):
    path = Path(__file__).parents[1] / "deploy/stacks" / name / "compose.yaml"
    environ = {"GREETING_PASSWORD": "x", "POSTGRES_PASSWORD": "x"}
    found = compose.convert(compose.load([str(path)], environ=environ), "s")
    assert found.warnings == []
    stage = PlanHarness()
    stage.create_ingress()
    submit(stage, CreateFile(kind="secret", id="external", spec='{"Name":"db_password"}', data=b"x"))
    files = [("secret", secret) for secret in found.secrets] + [
        ("config", config) for config in found.configs
    ]
    wanted = deploy.Stack(
        "s",
        tuple(map(json.dumps, found.networks)),
        tuple((kind, json.dumps(one | {"Data": None}), base64.b64decode(one["Data"])) for kind, one in files),
        tuple((json.dumps(service), "") for service in found.services),
    )
    steps = deploy.plan(stage.now, stage.state, wanted, "seed", admit=ADMIT_STEP)
    assert [step.action for step in steps] == ["create"] * (1 + len(files) + len(found.services))


@pytest.mark.skipif(not shutil.which("busybox"), reason="needs BusyBox")
@pytest.mark.parametrize(("refusals", "result"), [(3, (0, "Hello\n", "")), (1000, (1, "", "refused\n"))])
def test_the_hello_job_retries_for_a_limited_time(refusals, result):
    path = Path(__file__).parents[1] / "deploy/stacks/hello/compose.yaml"
    found = compose.convert(compose.load([str(path)], environ={"GREETING_PASSWORD": "x"}), "s")
    [job] = [service for service in found.services if service["Name"] == "s_check"]
    # Shell functions stand in for the secret, the request and the pauses.
    stand_ins = f"""
        cat() {{ echo x; }}
        sleep() {{ slept=$((slept + 1)); }}
        timeout() {{ [ $((slept)) -ge {refusals} ] && echo Hello || {{ echo refused >&2; false; }}; }}
    """
    script = stand_ins + job["TaskTemplate"]["ContainerSpec"]["Args"][-1]
    done = subprocess.run(["busybox", "sh", "-c", script], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == result
