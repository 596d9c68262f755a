"""A service's digest and platforms follow its image."""

import json
from typing import Any

import pytest

from swarmpy.cli.commands.service.image_registry import resolve_image
from swarmpy.client.api import Client
from swarmpy.features.stacks.cli.deploy import IMAGE_LABEL, _pin_images
from swarmpy.model.objects import Service
from swarmpy.plan.admission.service import drop_stale_platforms

ARM = [{"Architecture": "arm64", "OS": "linux"}]
PINNED, OTHER = "app:arm@sha256:" + "a" * 64, "app:1@sha256:" + "b" * 64
NO_DAEMON = "unix:///nonexistent"


def spec(image: str, platforms: list[dict[str, str]] | None = None) -> dict[str, Any]:
    placement = {"Platforms": platforms} if platforms else {}
    return {"Name": "s", "TaskTemplate": {"ContainerSpec": {"Image": image}, "Placement": placement}}


@pytest.mark.parametrize(
    ("image", "kept"), [(PINNED, ARM), (OTHER, None), ("app:1", None), ("app:arm", None)]
)
def test_unresolved_update_keeps_platforms_of_same_image_only(image: str, kept: Any) -> None:
    updated = spec(image, ARM)
    resolve_image(Client(NO_DAEMON), updated, "", query_registry=False, previous=PINNED)
    assert updated == spec(image, kept)


@pytest.mark.parametrize(
    ("old", "new", "kept"),
    [(PINNED, "app:1", None), (PINNED, PINNED, ARM), (PINNED, OTHER, ARM), ("app:0", "app:1", ARM)],
)
def test_leader_drops_platforms_that_docker_sends_back(old: str, new: str, kept: Any) -> None:
    updated = spec(new, ARM)
    drop_stale_platforms(updated, Service(id="s", name="s", spec=json.dumps(spec(old, ARM))))
    assert updated == spec(new, kept)


@pytest.mark.parametrize(("in_file", "expected"), [("app:arm", spec(PINNED, ARM)), ("app:1", spec("app:1"))])
def test_deploy_keeps_only_what_came_from_the_files_image(in_file: str, expected: dict[str, Any]) -> None:
    service = spec(in_file)
    _pin_images(
        NO_DAEMON, [service], {"s": {**spec(PINNED, ARM), "Labels": {IMAGE_LABEL: in_file}}}, {}, "never"
    )
    assert service == expected
