"""How `stack deploy --build` chooses and runs a builder."""

import io
import tarfile
from pathlib import Path

import pytest

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.compose.build import Build
from swarmpy.features.images.cli import build_plan
from swarmpy.features.images.cli.build import build_all, buildkit_reason, cli_arguments
from swarmpy.features.images.cli.classic_build import ADDED_DOCKERFILE, differences, pack_context
from swarmpy.features.stacks.cli import built_images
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
    build, archive = Build("i", str(tmp_path), dockerfile and str(tmp_path / dockerfile)), io.BytesIO()
    name = pack_context(build, "FROM b", archive)
    archive.seek(0)
    with tarfile.open(fileobj=archive) as tar:
        assert name == (dockerfile or ADDED_DOCKERFILE)
        assert set(tar.getnames()) == {".dockerignore", "Dockerfile", "keep.log", name}


def test_a_dockerignore_in_utf_16_is_refused(tmp_path: Path) -> None:
    (tmp_path / ".dockerignore").write_text("key\r\n", encoding="utf-16")
    with pytest.raises(ValueError, match="save it as UTF-8"):
        pack_context(Build("i", str(tmp_path)), "FROM a", io.BytesIO())


def test_only_services_of_built_images_are_marked_as_pushed() -> None:
    containers = [{"Image": "app", "Labels": {"a": "b"}}, {"Image": "nginx"}]
    built_images.mark_pushed(
        [{"TaskTemplate": {"ContainerSpec": one}} for one in containers], {"app:latest": []}
    )
    assert [one.get("Labels") for one in containers] == [{"a": "b", LABEL: PUSHED}, None]


@pytest.mark.parametrize(
    ("dockerfile", "ignore", "difference"),
    [
        ("FROM a\nWORKDIR /a\nUSER u\nFROM b\nUSER root\nWORKDIR /b\nRUN x\nVOLUME /v", "!a/*.go\n!a/**", ""),
        ("FROM a\nuser node\nWORKDIR /app", "", "belongs to root"),
        ("FROM a\nVOLUME /v\nRUN touch /v/a", "", "discards what RUN writes"),
        ("FROM a", "*\n!**/*.go", ""),
    ],
)
def test_silent_differences_of_the_classic_builder(
    tmp_path: Path, dockerfile: str, ignore: str, difference: str
) -> None:
    (tmp_path / ".dockerignore").write_text(ignore)
    found = list(differences(Build("i", str(tmp_path)), dockerfile))
    assert [difference in text for text in found] == [True] * bool(difference)


def test_base_images_are_built_first_and_for_each_platform() -> None:
    both = ("linux/arm64", "linux/amd64")
    app = Build("app", "/", dockerfile_inline="FROM base AS tool\nFROM tool", platforms=both)
    base = Build("base:latest", "/", dockerfile_inline="FROM base", platforms=both)
    tool = Build("tool", "/", dockerfile_inline="FROM x", additional_contexts={"x": "docker-image://app"})
    steps = build_plan.plan([tool, app, base], "linux/amd64")
    assert [(step.title, step.tags) for step in steps] == [
        ("base:latest for linux/arm64", ()),
        ("base:latest for linux/amd64", ("base:latest",)),
        ("app for linux/arm64", ()),
        ("app for linux/amd64", ("app",)),
        ("tool", ()),
    ]
    assert steps[2].additional_contexts == {"base": f"docker-image://{steps[0].image}"}
    assert [step.image for step in steps[2:4]] == list(build_plan.sources(app).values())


def test_images_that_are_built_from_each_other_are_refused() -> None:
    builds = [Build(a, "/", dockerfile_inline=f"FROM {b}", where="c.yaml:3") for a, b in ("ab", "ba")]
    with pytest.raises(CommandError, match=r"c\.yaml:3: the images . -> . -> . are built from each other"):
        build_plan.plan(builds, "")
