"""`build` sections."""

import os
from pathlib import Path

import pytest

from swarmpy.compose import ComposeError, convert, load
from swarmpy.compose.build import Build, builds
from tests.compose.samples import write


def builds_of(text: str, **environ: str) -> list[Build]:
    write("Dockerfile", "FROM a")
    write("compose.yaml", text)
    return builds(load([], environ=environ).model, "My_Stack")


def test_all_keys() -> None:
    write("app/other.Dockerfile", "FROM a")
    text = """
services:
  a:
    image: team/a:1
    build:
      context: app
      dockerfile: other.Dockerfile
      args: [A=1, FROM_ENV, UNSET]
      labels: {x: y}
      target: final
      network: host
      platforms: [linux/arm64]
      no_cache: true
      no_cache_filter: deps
      entitlements: [network.host]
      ulimits: {nofile: 99}
      pull: true
      shm_size: 1k
      cache_from: [team/a:0]
      cache_to: [type=inline]
      extra_hosts: [h=192.0.2.1]
      tags: [team/a:latest]
      ssh: default
      additional_contexts: {local: lib, base: "docker-image://b"}
      secrets: [key, {source: token, target: t}]
secrets: {key: {file: key}, token: {environment: TOKEN}}
"""
    expected = Build(
        image="team/a:1", context=os.path.abspath("app"), dockerfile=os.path.abspath("app/other.Dockerfile"),
        args={"A": "1", "FROM_ENV": "2"}, labels={"x": "y"}, target="final", network="host", platforms=("linux/arm64",),
        no_cache=True, pull=True, shm_size=1024, cache_from=("team/a:0",), cache_to=("type=inline",),
        extra_hosts=("h:192.0.2.1",), tags=("team/a:latest",), ssh=("default",),
        no_cache_filter=("deps",), entitlements=("network.host",), ulimits={"nofile": (99, 99)},
        additional_contexts={"local": os.path.abspath("lib"), "base": "docker-image://b"},
        secrets={"key": ("file", os.path.abspath("key")), "t": ("value", "hidden")},
    )  # fmt: skip
    assert builds_of(text, FROM_ENV="2", TOKEN="hidden") == [expected]
    dumped = load([], environ={"FROM_ENV": "2", "TOKEN": "hidden"}).dump()
    assert "hidden" not in dumped
    assert builds_of(dumped, TOKEN="hidden") == [expected]


def test_a_service_without_an_image_gets_a_name() -> None:
    (build,) = builds_of("services: {_Web.: {build: .}}")
    (spec,) = convert(load([], environ={}), "My_Stack").services
    assert build.image == spec["TaskTemplate"]["ContainerSpec"]["Image"] == "my_stack-web"


def test_contexts_follow_their_file() -> None:
    write("sub/Dockerfile", "FROM a")
    write("sub/compose.yaml", "services: {b: {build: {target: t}}}")
    found = builds_of(
        "include: [sub/compose.yaml]\nservices: {a: {build: 'https://example.test/a.git#main'}}"
    )
    assert [build.context for build in found] == ["https://example.test/a.git#main", os.path.abspath("sub")]


def test_an_override_keeps_the_context() -> None:
    write("app/Dockerfile", "FROM a")
    write("a.yaml", "services: {a: {build: app}}")
    write("b.yaml", "services: {a: {build: {args: {A: b}}}}")
    (build,) = builds(load(["a.yaml", "b.yaml"], environ={}).model, "s")
    assert (Path(build.context).name, build.args) == ("app", {"A": "b"})


def test_a_shared_image_is_built_once() -> None:
    assert len(builds_of("services: {a: {image: i, build: .}, b: {image: 'i:latest', build: .}}")) == 1


def test_an_unsupported_key_is_a_warning() -> None:
    builds_of("services:\n  a:\n    build:\n      privileged: true")
    (warning,) = load([], environ={}).warnings
    assert warning.startswith("compose.yaml:4: services.a.build.privileged is ignored")


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("contex: .", 'did you mean "context"'),
        ("context: absent", "is not a directory"),
        ("dockerfile: absent", "is not a file"),
        ("dockerfile_inline: FROM a\n      dockerfile: Dockerfile", "keep one of them"),
        ("platforms: [linux/amd64, windows/amd64]", "invalid platform 'windows/amd64'"),
        ("additional_contexts: {a: 'service:b'}", 'there is no service "b" with a `build`'),
        ("secrets: [absent]", "undefined secret"),
        ("{target: t}\n  b: {image: my_stack-a, build: .}", "is built differently at compose.yaml:3"),
    ],
)
def test_errors_have_a_location(body: str, message: str) -> None:
    with pytest.raises(ComposeError, match=rf"^compose.yaml:[45]: .*{message}"):
        builds_of(f"services:\n  a:\n    build:\n      {body}")
