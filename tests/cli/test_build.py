"""How `stack deploy --build` chooses and runs a builder."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from swarmpy.cli.commands.images.build import build_all, buildkit_reason, cli_arguments
from swarmpy.cli.commands.images.sdk_build import ADDED_DOCKERFILE, pack_context
from swarmpy.cli.commands.stack import built_images
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.compose.build import Build
from swarmpy.model.images import LABEL, PUSHED


@pytest.mark.parametrize(
    ("dockerfile", "needed"),
    [
        ("FROM a\nCOPY --from=b --chown=1 x y\nRUN make --jobs 2 && echo $((1<<N))", False),
        ("FROM a\n# RUN --mount=type=cache\nENV TARGETARCHIVE=1", False),
        ("# syntax=docker/dockerfile:1\nFROM a", True),
        ("FROM a\nrun \\\r\n  --mount=type=cache,target=/c make", True),
        ("FROM a\nCOPY --from=b --chmod=755 x y", True),
        ("FROM a\nRUN <<EOF\nls\nEOF", True),
        ("FROM --platform=$BUILDPLATFORM a", True),
    ],
)
def test_buildkit_is_used_where_the_dockerfile_needs_it(dockerfile: str, needed: bool) -> None:
    assert bool(buildkit_reason(Build("i", "/"), dockerfile, {})) == needed
    assert buildkit_reason(Build("i", "/"), dockerfile, {"DOCKER_BUILDKIT": "1"})


def test_secrets_stay_off_the_command_line() -> None:
    build = Build(
        "i", "/", args={"A": "--x y"}, secrets={"a": ("file", "/a,b"), "b": ("value", "hidden")}, pull=True
    )
    flags = [
        "--tag=i",
        "--build-arg=A=--x y",
        '--secret=id=a,"src=/a,b"',
        "--secret=id=b,env=SWARMPY_BUILD_SECRET_0",
        "--pull",
    ]
    assert cli_arguments(build) == (flags, {"SWARMPY_BUILD_SECRET_0": "hidden"})


def test_a_missing_docker_cli_is_explained(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    build = Build("i", str(tmp_path), dockerfile_inline="FROM a", ssh=("default",), where="c.yaml:3")
    with pytest.raises(CommandError, match=r"c\.yaml:3: cannot build i: build\.ssh needs BuildKit"):
        build_all(Client(f"unix://{tmp_path}/absent"), [build], quiet=True)


@pytest.mark.parametrize("dockerfile", ["Dockerfile", ""])
def test_dockerignore_applies_as_windows_saves_it(tmp_path: Path, dockerfile: str) -> None:
    for name in ("Dockerfile", "key", "a.log", "keep.log"):
        (tmp_path / name).write_text("FROM a")
    (tmp_path / ".dockerignore").write_bytes(b"\xef\xbb\xbfkey\r\n# note\r\n\r\n*.log \r\n!keep.log\r\n")
    archive, name = pack_context(
        Build("i", str(tmp_path), dockerfile and str(tmp_path / dockerfile)), "FROM b"
    )
    with archive, tarfile.open(fileobj=archive) as tar:
        assert name == (dockerfile or ADDED_DOCKERFILE)
        assert set(tar.getnames()) == {".dockerignore", "Dockerfile", "keep.log", name}


def test_only_services_of_built_images_are_marked_as_pushed() -> None:
    containers = [{"Image": "app", "Labels": {"a": "b"}}, {"Image": "nginx"}]
    built_images.mark_pushed([{"TaskTemplate": {"ContainerSpec": one}} for one in containers], ["app:latest"])
    assert [one.get("Labels") for one in containers] == [{"a": "b", LABEL: PUSHED}, None]
