"""A new stack's files are read as Compose reads them, and every stack keeps the reading that it has."""

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import CreateService
from swarmpy.model.objects import Volume
from swarmpy.model.specs import compact_json
from swarmpy.plan.levels import PREVIOUS_LEVEL
from swarmpy.state.changes import Put
from tests.features.stacks.api_harness import LABELS, stack
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]  # a fixture

BASE = "services: {web: {image: 'app:1', env_file: app.env, environment: {DEV_LOGIN: '1'}}}"
AS_COMPOSE = ("API_KEY=abc", "DEV_LOGIN=")
AS_DOCKER = ('API_KEY="abc"', "DEV_LOGIN=1")


@pytest.fixture
def environment(rig, deploy, tmp_path):
    async def environment(line='API_KEY="abc"', flags=()):
        (tmp_path / "app.env").write_text(f"{line}\n")
        (tmp_path / "prod.yaml").write_text("services: {web: {environment: {DEV_LOGIN: ''}}}")
        code, output = await deploy("-c", str(tmp_path / "prod.yaml"), *flags, text=BASE)
        assert code == 0, output
        return rig.control.current.service_named("shop_web").view.task_template.container.env

    return environment


def add_volume(rig):
    node = next(iter(rig.control.current.nodes))
    rig.control.evolve([Put(Volume(id="v", name="shop_data", node_id=node.id))])


async def test_a_new_stack_keeps_composes_reading_even_after_its_removal(rig, environment, monkeypatch):
    monkeypatch.setenv("DEV_LOGIN", "from the shell")
    assert await environment("API_KEY=abc") == AS_COMPOSE
    assert await environment() == AS_COMPOSE
    add_volume(rig)
    await stack(rig, "rm", "-d", "shop")
    assert await environment() == AS_COMPOSE


async def test_a_stack_with_a_volume_is_not_new(rig, environment):
    add_volume(rig)
    assert await environment() == AS_DOCKER


async def test_dockers_reading_is_a_setting_that_a_flag_ends(rig, environment):
    add_volume(rig)
    await environment()
    assert "stack deploy -c FILE --read-as-compose shop" in (await stack(rig, "settings", "shop"))[1]
    assert await environment(flags=["--read-as-compose", "--plan"]) == AS_DOCKER
    assert await environment() == AS_DOCKER
    assert await environment(flags=["--read-as-compose"]) == AS_COMPOSE
    assert await environment('API_KEY="new"') == ("API_KEY=new", "DEV_LOGIN=")
    assert "--read-as-compose" not in (await stack(rig, "settings", "shop"))[1]


async def test_a_stack_that_is_new_during_an_upgrade_gets_composes_reading(rig, environment):
    rig.control.evolve([Put(replace(rig.control.current.cluster, feature_level=PREVIOUS_LEVEL))])
    assert await environment() == AS_COMPOSE


async def test_a_stack_that_docker_creates_again_has_dockers_reading(rig, environment):
    await environment()
    await stack(rig, "rm", "-d", "shop")
    spec = {"Name": "shop_web", "Labels": LABELS, "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}}}
    await rig.control.submit(CreateService(id="web", spec=compact_json(spec)))
    assert await environment() == AS_DOCKER
