"""Both builders on real Engines: Debian 13's, and Debian's newest with the containerd image store."""

import shutil
from contextlib import suppress

import docker
import pytest
from msgspec.structs import replace

from swarmpy.features.git.adapter import buildx, cgroup
from swarmpy.lab import images, preflight
from swarmpy.lab.engines import link_plugins
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import BuildLimits
from tests import engines
from tests.contracts.dockerd import BridgedEngine
from tests.features.git import builder_cases as cases

pytestmark = [pytest.mark.lab, pytest.mark.debian13, pytest.mark.full]

PACKAGES = {"package.json": "a", "package-lock.json": "b"}
MODERN = """\
# syntax=docker/dockerfile:1
FROM web:1 AS tools
RUN echo tool >/tool
FROM unknown.invalid/image AS unused
RUN --mount=type=ssh false
FROM web:1
ARG WHO=world
WORKDIR /out
COPY package*.json .
COPY . all/
RUN --mount=type=bind,source=package.json,target=/p --mount=from=tools,target="/t" \\
    --mount=type=tmpfs,target=/scratch --mount=type=secret,id=token,required cat /p /t/tool /run/secrets/token >mounts
COPY --chmod=751 <<EOF /script
echo $WHO
EOF
COPY <<-"quoted.txt" <<plain.txt ./
\t$WHO
\tquoted.txt
FROM web:2
# not a comment
plain.txt
RUN <<EOF
/script >script
stat -c %a /script >>script
EOF
RUN <<-EOF
\t#!/bin/sh -e
\techo ${0%/*} >shebang
\tEOF
RUN cat <<A >two && cat << 'B' >>two
$WHO
A
$WHO
B
RUN echo $(( 1 << 3 )) >shift
RUN ["sh", "-c", "echo '<<EOF' >json"]
"""


@pytest.fixture(scope="module", params=engines.SUITES)
def url(request, tmp_path_factory):
    directory = engines.unpacked(request.param)
    config = tmp_path_factory.mktemp("config")
    link_plugins(directory, config)
    engine = BridgedEngine()
    engine.has_containerd_store = request.param != engines.DEBIAN_13
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engines.search_path(directory))
        patch.setenv("DOCKER_CONFIG", str(config))
        try:
            engine.start()
            with docker.APIClient(engine.url, version="auto") as client:
                list(client.load_image(images.build_archive(preflight.find_busybox())))
            yield engine.url
        finally:
            engine.stop()
            for hierarchy in (cgroup.ROOT, *cgroup.ROOT.iterdir()):
                with suppress(OSError):
                    (hierarchy / cgroup.PARENT).rmdir()


async def test_mounts_here_documents_and_modes(url):
    async with cases.workshop(url) as shop:
        assert await shop.build(shop.recipe(MODERN, secrets={"token": b"hunter2"}), PACKAGES) == {
            **PACKAGES,
            **{f"all/{name}": text for name, text in PACKAGES.items()},
            "mounts": "atool\nhunter2",
            "quoted.txt": "$WHO\n",
            "plain.txt": "FROM web:2\n# not a comment\n",
            "script": "world\n751\n",
            "shebang": "/dev/pipes\n",
            "two": "world\n$WHO\n",
            "shift": "8\n",
            "json": "<<EOF\n",
        }
        assert shop.recorded
        assert shop.recorded == await shop.cache()  # or the cleanup would take it for another's


async def test_caches_belong_to_one_stack_and_its_secrets(url):
    text = "FROM web:1\nRUN --mount=type=cache,id=x,target=/c echo -n + >>/c/runs && cat /c/runs >/out"
    async with cases.workshop(url) as shop:
        own = shop.recipe(text)
        assert await shop.build(own) == await shop.build(own) == {"out": "+"}
        assert await shop.build(shop.recipe(text, secrets={"token": b"new"})) == {"out": "++"}
        arguments = {"BUILDKIT_CACHE_MOUNT_NS": own.cache, "BUILDKIT_SYNTAX": "web:2"}
        other = shop.recipe(text, "bank", arguments=arguments, secrets={"token": b"new"})
        assert await shop.build(other) == {"out": "+"}


async def test_the_policy_refuses_what_the_rewriter_would_have(url):
    """The Engine has its own network namespace, with nothing on its loopback."""
    async with cases.workshop(url) as shop:
        recipe = shop.recipe("FROM web:1")
        for line in ("RUN --mount=from=web:2,target=/m true", "FROM web:2", "ADD http://127.0.0.1:1/a /"):
            assert "denied by policy" in await shop.failure(replace(recipe, body=f"{recipe.body}\n{line}"))


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ("unset EXPERIMENTAL_BUILDKIT_SOURCE_POLICY", "ignores the source policy"),
        ('set -- "$@" --cgroup-parent=', "did not start in its cgroup"),
    ],
)
async def test_buildkit_is_not_used_without_its_guards(url, tmp_path, monkeypatch, change, problem):
    wrapper = tmp_path / "cli-plugins/docker-buildx"
    wrapper.parent.mkdir()
    wrapper.write_text(f'#!/bin/sh\n{change}\nexec {buildx.find()} "$@"\n')
    shutil.copymode(buildx.find(), wrapper)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    async with cases.workshop(url) as shop:
        with pytest.raises(Unavailable, match=problem):
            await shop.build(shop.recipe("FROM web:1"))


@pytest.mark.parametrize(
    "case",
    [
        cases.memory_is_limited,
        cases.steps_are_killed_first,
        cases.processes_are_limited,
        cases.cpu_is_limited_until_the_build_is_cancelled,
    ],
)
async def test_limits(url, case):
    async with cases.workshop(url) as shop:
        await case(shop)


async def test_a_cache_mount_counts_towards_the_size(url):
    text = "FROM web:1\nRUN --mount=type=cache,target=/c head -c 200000000 /dev/zero >/c/big; sleep 20"
    async with cases.workshop(url) as shop:
        assert "--build-size" in await shop.failure(shop.recipe(text, limits=BuildLimits(size=50 << 20)))


async def test_the_classic_builder(url):
    text = "FROM unknown.invalid/image\nRUN --mount=target=/a false\nFROM web:1\nWORKDIR /out\nCOPY package*.json ."
    async with cases.workshop(url, classic=True) as shop:
        assert await shop.build(shop.recipe(text), PACKAGES) == PACKAGES
        await cases.memory_is_limited(shop)
