"""A known database returns to an older major version only with its data."""

import json
import re

import pytest

from swarmpy.features.git.plan import manual
from swarmpy.features.stacks.plan.deploy import Stack, StackError
from swarmpy.model.labels.checkpoints import LABEL
from swarmpy.model.objects import Build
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


def without_checkpoint(tag, web="app:1", **fields):
    file = stack(tag)
    file["services"]["db"]["deploy"] = {"labels": {LABEL: "false"}} | fields
    file["services"]["web"] = {"image": web, "volumes": ["uploads:/uploads"]}
    return file | {"volumes": {"data": None, "uploads": None}}


def converts(site, image, behaviour=None):
    """Let the image rewrite the data, and return the images that start on the result."""
    started = []

    def on_start(container):
        if container.image == image:
            site.write(b"converted")
        elif container.image.startswith("postgres") and site.content("shop")["data"] == b"converted":
            started.append(container.image)

    for machine in site.sim.machines.values():
        machine.dockerd.on_start = on_start
        if behaviour:
            machine.dockerd.behaviours[image] = behaviour
    return started


def images(site, service="db"):
    return [one.image for _, one in site.containers("shop", service)]


@pytest.mark.parametrize(
    ("flags", "fields"), [("--atomic", {}), ("", {"update_config": {"failure_action": "rollback"}})]
)
def test_no_automatic_rollback_starts_the_older_major_version_on_converted_data(flags, fields):
    async def script(site):
        await site.deploy("shop", without_checkpoint("16", **fields))
        site.write(b"rows")
        started = converts(site, "postgres:17", REFUSES_FILES)
        output = await site.deploy("shop", without_checkpoint("17", "app:2", **fields), flags, code=1)
        await site.released("shop")
        assert (started, site.view("shop_db").task_template.container.image) == ([], "postgres:17")
        assert images(site, "web") == ["app:1" if flags else "app:2"]
        assert "rollback --to" not in output
        await site.cli(re.findall(r"swarmpy stack rollback --data --at \w+ shop", output)[-1])
        assert (started, images(site), site.content("shop")["data"]) == ([], ["postgres:16"], b"rows")

    run(script)


@pytest.mark.parametrize("cure", ["rollback --data", "service update"])
def test_a_rollback_by_hand_is_refused_with_commands_that_work(cure):
    async def script(site):
        await site.deploy("shop", without_checkpoint("16"))
        site.write(b"rows")
        started = converts(site, "postgres:17")
        await site.deploy("shop", without_checkpoint("17"))
        await site.cli("service scale shop_db=0")
        await site.cli("stack rollback --to 1 shop", code=1)
        await site.cli("service scale shop_db=1")
        await site.deploy("shop", without_checkpoint("17.1"))
        started.clear()
        for command in ("stack rollback --data --to 1 shop shop_uploads", "stack rollback --to 1 shop"):
            output = await site.cli(command, code=1)
            assert "volume shop_data to PostgreSQL 17" in output
        assert started == []
        await site.cli(re.search(f"'(swarmpy (?:stack )?{cure} .*?)'", output)[1])
        assert images(site) == ["postgres:16"]
        assert site.content("shop")["data"] == (b"rows" if "data" in cure else b"converted")

    run(script)


@pytest.mark.parametrize("command", ["service rollback shop_db", "stack rollback shop"])
@pytest.mark.parametrize(("tag", "code"), [("17", 1), ("16.9", 0), ("15", 0)])
def test_only_a_rollback_to_an_older_major_version_is_refused(command, tag, code):
    async def script(site):
        await site.deploy("shop", stack("16"))
        site.write(b"rows")
        await site.deploy("shop", stack(tag))
        await site.cli(command, code=code)
        assert images(site) == [f"postgres:{tag if code else 16}"]

    run(script)


def test_new_variables_for_an_earlier_commit_do_not_bring_the_older_major_version_back():
    async def script(site):
        await site.deploy("shop", without_checkpoint("16"))
        site.write(b"rows")
        earlier = Stack("shop", services=((site.state.service_named("shop_db").spec, ""),))
        await site.deploy("shop", without_checkpoint("17"))
        build = Build(id="b", stack="shop", number=1, commit="old", head="new")
        with pytest.raises(StackError, match="volume shop_data to PostgreSQL 17"):
            manual.with_settings(site.state, earlier, build)

    run(script)


def test_a_major_version_that_has_never_started_is_rolled_back():
    async def script(site):
        await site.deploy("shop", without_checkpoint("16"))
        site.write(b"rows")
        converts(site, "postgres:17", Behaviour(exists=False))
        await site.deploy("shop", without_checkpoint("17"), "--atomic", code=1)
        assert site.view("shop_db").task_template.container.image == "postgres:16"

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

    (tmp_path / "Dockerfile").write_text(f"FROM {WEB_1}\nCMD echo converted >/data/rows; exec serve\n")
    cluster.swarmpy(*deploy, seconds=120)
    refusal = cluster.swarmpy("service", "rollback", "major_db", check=False).stderr
    assert cluster.swarmpy(*rows).stdout == "converted\n"
    cluster.swarmpy(*re.search("'swarmpy (service update .*?)'", refusal)[1].split(), seconds=120)
    assert cluster.swarmpy(*rows).stdout == "converted\nrows\n"
