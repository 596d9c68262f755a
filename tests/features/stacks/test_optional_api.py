"""`stack deploy` with the keys that apply where they can, against an in-memory cluster."""

from types import SimpleNamespace

import pytest

from swarmpy import compose
from swarmpy.features.images.cli import build
from swarmpy.features.stacks.cli import built_images
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]  # a fixture

FILE = "services: {db: {image: 'db:1', %s}}"


async def test_a_name_that_the_file_gains_applies_at_once(rig, deploy):
    await deploy(text=FILE % "expose: [5432]")
    code, text = await deploy(text=FILE % "container_name: pg")
    assert (code, "Warning" in text) == (0, False)
    [attachment] = rig.control.current.service_named("shop_db").view.task_template.networks
    assert attachment.aliases == ("db", "pg")
    assert "is up to date" in (await deploy(text=FILE % "container_name: pg"))[1]


@pytest.mark.parametrize(
    ("nodes", "deployed", "emulates", "attempts"),
    [
        (["x86_64", "aarch64"], None, True, [("linux/arm64",)]),
        (["x86_64", "aarch64"], "arm64", True, [("linux/arm64",)]),
        (["x86_64", "aarch64"], None, False, [("linux/arm64",), ()]),
        (["x86_64", "aarch64"], "amd64", True, [()]),
        (["x86_64"], None, True, [()]),
    ],
)
def test_platform_selects_what_is_built(tmp_path, monkeypatch, nodes, deployed, emulates, attempts):
    (file := tmp_path / "compose.yaml").write_text(
        FILE % "platform: arm64, build: {dockerfile_inline: FROM a}"
    )
    spec = {"Name": "s_db", "TaskTemplate": {"Placement": {"Platforms": [{"Architecture": deployed}]}}}
    client = SimpleNamespace(
        get=lambda _: [{"Description": {"Platform": {"Architecture": one}}} for one in nodes]
    )
    seen = []

    def build_all(_client, builds, **_):
        seen.append(builds[0].platforms)
        if builds[0].platforms and not emulates:
            raise build.NoEmulatorError(build.EMULATION_HINT)

    monkeypatch.setattr(built_images, "build_all", build_all)
    monkeypatch.setattr(built_images, "engine_for", lambda _: client)
    monkeypatch.setattr(built_images, "list_stack_objects", lambda *_: [{"Spec": spec}] if deployed else [])
    built_images.build(client, compose.load([str(file)], environ={}), "s", quiet=True)
    assert seen == attempts
