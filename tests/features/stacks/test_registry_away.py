"""A deployment does not succeed if it cannot find out whether a tag has moved."""

import asyncio

import pytest

from swarmpy.cli.commands.service import image_registry
from swarmpy.cli.main import main
from swarmpy.features.stacks.cli.deploy import IMAGE_LABEL, _pin_images
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]

PINNED = f"app:1@sha256:{'a' * 64}"


@pytest.mark.usefixtures("deploy")
@pytest.mark.parametrize(
    ("flags", "code", "value"),
    [
        (["--atomic"], 1, "old"),
        ([], 1, "new"),
        (["--plan"], 0, "old"),
        (["--resolve-image=changed"], 0, "new"),
    ],
)
async def test_a_tag_that_cannot_be_checked_fails_the_command(
    rig, tmp_path, monkeypatch, capfd, flags, code, value
):
    async def run(text, answer, *flags):
        monkeypatch.setattr(image_registry, "lookup_digest", lambda *_: answer)
        (file := tmp_path / "compose.yaml").write_text(
            f"services: {{web: {{image: 'app:1', hostname: {text}}}}}"
        )
        words = ["-H", f"unix://{rig.socket}", "stack", "deploy", "-d", "-c", str(file), *flags, "shop"]
        return await asyncio.to_thread(main, words)

    assert await run("old", (PINNED, None)) == 0
    assert await run("new", None, *flags) == code
    container = rig.control.current.service_named("shop_web").view.task_template.container
    assert (container.image, container.hostname) == (PINNED, value)
    error = capfd.readouterr().err
    assert not code or ("app:1" in error and "--resolve-image changed" in error)


@pytest.mark.parametrize(
    ("in_file", "deployed", "expected"),
    [
        ("app:1", {"Image": PINNED}, ["app:1"]),
        ("app:1", {"Image": "app:1"}, []),
        ("app:1", {"Image": PINNED, "Labels": {"io.swarmpy.image": "pushed"}}, []),
        (PINNED, {"Image": PINNED}, []),
    ],
    ids=["resolved", "never resolved", "pushed to the cluster", "pinned by the file"],
)
def test_only_tags_that_came_from_the_registry_count(monkeypatch, in_file, deployed, expected):
    monkeypatch.setattr(image_registry, "lookup_digest", lambda *_: None)
    old = {"Labels": {IMAGE_LABEL: in_file}, "TaskTemplate": {"ContainerSpec": deployed}}
    new = {"Name": "s", "TaskTemplate": {"ContainerSpec": {"Image": in_file}}}
    assert _pin_images("unix:///nonexistent", [new], {"s": old}, {}, "always") == expected
