"""A database without a route gets a checkpoint if its major version changes."""

import json

import pytest

from swarmpy.sim.fakes.containers import Behaviour
from tests.e2e.cluster import WEB_1, wait_until
from tests.features.clones.scripted import run

REFUSES_FILES = Behaviour(listen_delay=None, runs_for=(0.3, 0.6), exit_code=1, exposed_ports=(5432,))


def stack(tag):
    return {
        "services": {"db": {"image": f"postgres:{tag}", "volumes": ["data:/data"]}},
        "volumes": {"data": None},
    }


@pytest.mark.parametrize(("tag", "returns"), [("17", True), ("16.9", False)])
def test_a_major_version_that_never_serves_returns_with_its_data(tag, returns):
    async def script(site):
        await site.deploy("shop", stack("16"))
        site.write(b"rows")
        for machine in site.sim.machines.values():
            machine.dockerd.behaviours[f"postgres:{tag}"] = REFUSES_FILES
            machine.dockerd.on_start = lambda one: one.image.endswith(tag) and site.write(b"damaged")
        output = await site.deploy("shop", stack(tag), code=1)
        assert ("changes from major version 16 to 17" in output) == returns
        if returns:
            await site.until(
                lambda: [one.image for _, one in site.containers("shop", "db")] == ["postgres:16"]
            )
        assert site.content("shop")["data"] == (b"rows" if returns else b"damaged")

    run(script)


@pytest.mark.lab
@pytest.mark.full
def test_on_real_engines(cluster, tmp_path):
    """The images only have PostgreSQL's name. The newer one damages the files, and exits."""
    commands = {"16": "echo rows >>/data/rows; exec serve", "17": "echo damaged >/data/rows; exit 1"}
    for tag, command in commands.items():
        (tmp_path / "Dockerfile").write_text(f"FROM {WEB_1}\nCMD {command}\n")
        file = stack(tag)
        file["services"]["db"]["build"] = "."
        (tmp_path / "compose.yaml").write_text(json.dumps(file))
        deploy = ("stack", "deploy", "--build", "-c", str(tmp_path / "compose.yaml"), "major")
        result = cluster.swarmpy(*deploy, check=tag == "16", seconds=120)
    assert (result.returncode, "major version 16 to 17" in result.stderr) == (1, True)
    rows = ("exec", "major_db", "cat", "/data/rows")
    wait_until(
        lambda: cluster.swarmpy(*rows, check=False).stdout == "rows\nrows\n", 60, "the old version is back"
    )
