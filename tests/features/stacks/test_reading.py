"""A new stack's files are read as Compose reads them, and every stack keeps the reading that it has."""

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import CreateService
from swarmpy.model.objects import Volume
from swarmpy.model.specs import compact_json
from swarmpy.plan.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from swarmpy.state.changes import Put
from tests.features.stacks.api_harness import LABELS, stack
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]  # a fixture

BASE = "services: {web: {image: 'app:1', env_file: app.env, environment: {DEV_LOGIN: '1'}}}"
AS_COMPOSE = ("API_KEY=abc", "DEV_LOGIN=")
AS_DOCKER = ('API_KEY="abc"', "DEV_LOGIN=1")


@pytest.fixture
def environment(rig, deploy, tmp_path):
    async def environment(line='API_KEY="abc"'):
        (tmp_path / "app.env").write_text(f"{line}\n")
        (tmp_path / "prod.yaml").write_text("services: {web: {environment: {DEV_LOGIN: ''}}}")
        code, output = await deploy("-c", str(tmp_path / "prod.yaml"), text=BASE)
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


async def test_a_stack_from_before_the_upgrade_keeps_dockers_reading(rig, environment):
    for level in (PREVIOUS_LEVEL, FEATURE_LEVEL):
        rig.control.evolve([Put(replace(rig.control.current.cluster, feature_level=level))])
        assert await environment() == AS_DOCKER


async def test_a_stack_that_docker_creates_again_has_dockers_reading(rig, environment):
    await environment()
    await stack(rig, "rm", "-d", "shop")
    spec = {"Name": "shop_web", "Labels": LABELS, "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}}}
    await rig.control.submit(CreateService(id="web", spec=compact_json(spec)))
    assert await environment() == AS_DOCKER
