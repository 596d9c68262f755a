"""The choice of a builder, what counts as an image's inputs, and a context's way to the node's disk."""

import asyncio
import json
import subprocess
import tarfile
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from swarmpy.compose.build import Build
from swarmpy.features.git.adapter import builder, contexts
from swarmpy.features.git.adapter.sections import check_section
from swarmpy.features.git.plan import builders, builds, classic, deployment, dockerfile, reuse
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import NodeState, Role
from tests.features.git.plan_harness import IMAGE, Harness, node, with_engine

NEED = dockerfile.Need((26, 1), "COPY --chmod on line 2")


def test_buildkit_is_sought_among_the_workers():
    h = Harness()
    h.put(
        with_engine("m1", "28.5.2", Role.MANAGER),
        with_engine("w1", "24.0.9"),
        with_engine("w2", "20.10.24+dfsg1"),
        with_engine("w3", "26.1.5"),
    )
    nodes = builders.candidates(h.state, "shop", [])
    [capable] = builders.worth_asking(nodes, NEED)
    assert capable.hostname == "w3"
    assert not builders.worth_asking(nodes, NEED._replace(engine=(28, 5)))
    error = builders.refusal(nodes, "compose.yaml:3", NEED, {capable.id: "has no buildx"})
    assert isinstance(error, FailedPrecondition)
    for part in ("20.10.24+dfsg1: install 26.1 or later", "w3 has no buildx"):
        assert part in error.message
    h.set_node("w3", state=NodeState.DOWN)
    nodes = builders.candidates(h.state, "shop", [])
    assert not builders.worth_asking(nodes, NEED)
    assert isinstance(builders.refusal(nodes, "", NEED, {}), Unavailable)


@pytest.mark.parametrize(
    ("line", "engine"),
    [
        ("RUN cat << EOF >/a\ntext\nEOF", (26, 1)),
        ('RUN cat <<"USER a"\nUSER a', (26, 1)),
        ("COPY --chmod=755 a b", (26, 1)),
        ("RUN --mount=target=. make", (26, 1)),
        ("RUN --mount=type=cache,target=/a,from=other make", (26, 1)),
        ("RUN --mount=type=cache,target=/a --mount=type=secret,id=a make", (26, 1)),
        ("RUN --mount=type=secret,id=a,env=A make", (27, 3)),
        ("COPY --exclude=*.key . .\nCOPY --chmod=+x a b", (28, 5)),
    ],
)
def test_what_needs_buildkit(line, engine):
    need = dockerfile.rewrite(f"FROM web\n{line}", "shop", {}).need
    assert need.engine == engine
    assert need.what.endswith("on line 2")


def test_only_the_stages_that_the_target_uses_count():
    text = (
        "FROM a AS for-arm64\nFROM b AS for-amd64\nONBUILD x\nFROM c\nFROM d AS mounted\n"
        "FROM --platform=linux/arm64 for-$TARGETARCH AS app\nCOPY --from=2 / /\nRUN --mount=from=Mounted,dst=/m x\nFROM e"
    )
    found = dockerfile.rewrite(text, "shop", {}, "app", "arm64")
    assert (found.stages, found.bases) == ([0, 2, 3, 4], ["a", "c", "d"])


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("COPY package*.json .", 'COPY ["package*.json", "./"]'),
        ('COPY --chown=1 ["a b", "c", "/app"]', 'COPY --chown=1 ["a b", "c", "/app/"]'),
        ("COPY target/*.jar app.jar", "COPY target/*.jar app.jar"),
        ("COPY . .", "COPY . ."),
    ],
)
def test_the_classic_builder_is_told_that_a_target_is_a_directory(line, expected):
    assert classic.with_directory_target(line) == expected


def job_of(h, context, text, **settings):
    section = check_section(Build("shop-web", str(context), dockerfile_inline=text, **settings), [])
    user = deployment.deployer(h.state, h.state.follows["shop"])
    return builds.order(h.state, user, [section], node("w1"))[0]


@pytest.mark.parametrize(
    ("lines", "change", "counts"),
    [
        ("COPY src /", "echo >README", False),
        ("COPY . /", "touch -d yesterday README; echo >ignored", False),
        ("COPY . /\nFROM web", "echo >README", False),
        ("COPY --from=web README /", "echo >README", False),
        ("COPY <<README /a\nREADME", "echo >README", False),
        ("COPY . /", "echo >README", True),
        ("COPY . /\nFROM web\nCOPY --from=0 / /", "echo >README", True),
        ("COPY ./src/ /", "chmod +x src/a", True),
        ("COPY /src /", "mv src/a src/b", True),
        ('ADD ["s?c/*", "/"]', "touch src/.new", True),
        ("COPY [^x]rc /", "echo >src/a", True),
        ("COPY link/a /", "echo >src/a", True),
        ("COPY other/../README /", "echo >README", True),
        ("COPY $FILE /", "echo >README", True),
        ('COPY "README" /', "echo >README", True),
        ("COPY <<EOF README /\nEOF", "echo >README", True),
        ("RUN --mount=src=src/a,target=/a x", "echo >src/a", True),
        ("RUN --mount=src=src/a,target=/a x", "echo >README", False),
        ("RUN --mount=target=/a x", "echo >README", True),
    ],
)
def test_the_files_that_are_inputs(tmp_path, lines, change, counts):
    found = []
    for script in ("mkdir src; touch README src/a; ln -s src link; echo ignored >.dockerignore", change):
        subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
        found.append(reuse.inputs(job_of(Harness(), tmp_path, f"FROM web\n{lines}"), [], []))
    assert (found[0] != found[1]) == counts


@pytest.mark.parametrize(
    ("settings", "counts"),
    [
        ({"args": {"USED": "1"}}, True),
        ({"args": {"COMMIT": "1"}}, False),
        ({"labels": {"a": "1"}}, True),
        ({"secrets": {"a": ("value", "1")}}, True),
    ],
)
def test_the_settings_that_are_inputs(tmp_path, settings, counts):
    jobs = [job_of(Harness(), tmp_path, "FROM web\nARG USED", **given) for given in ({}, settings)]
    assert (reuse.inputs(jobs[0], [], []) != reuse.inputs(jobs[1], [], [])) == counts


def test_an_image_is_kept_while_it_exists_and_its_base_stays(tmp_path):
    h = Harness()
    job = job_of(h, tmp_path, "FROM web")
    inputs = reuse.inputs(job, [], ["sha256:1"])
    h.submit(c.RecordImage(image=IMAGE, name="shop-web:latest"))
    built = replace(IMAGE, built_from={inputs.own: inputs.pulled})
    h.submit(c.RecordImage(image=built, name="shop-web:latest"))
    stored = {IMAGE.digest}
    assert reuse.unchanged(h.state, job, inputs, stored).id == IMAGE.id
    assert not reuse.unchanged(h.state, job, inputs, set())
    assert not reuse.unchanged(h.state, job, reuse.inputs(job, [], ["sha256:2"]), stored)
    assert not reuse.unchanged(h.state, job_of(h, tmp_path, "FROM web", no_cache=True), inputs, stored)

    unanswered = reuse.inputs(job, [], [""])
    assert not reuse.unchanged(h.state, job, unanswered, stored)
    spec = {
        "Name": "shop_web",
        "Labels": {NAMESPACE_LABEL: "shop"},
        "TaskTemplate": {"ContainerSpec": {"Image": "shop-web"}},
    }
    deployment.pin_built(spec, IMAGE)
    h.submit(c.CreateService(id="web", spec=json.dumps(spec)))
    assert reuse.unchanged(h.state, job, unanswered, stored).id == IMAGE.id


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("../a", tarfile.REGTYPE),
        ("link/a", tarfile.REGTYPE),
        ("link", tarfile.DIRTYPE),
        ("a", tarfile.FIFOTYPE),
        ("a", tarfile.LNKTYPE),
    ],
)
async def test_a_context_stays_in_its_directory(tmp_path, name, kind):
    async def archive():
        for member_name, member_kind in (("link", tarfile.SYMTYPE), (name, kind)):
            member = tarfile.TarInfo(member_name)
            member.type, member.linkname = member_kind, ".."
            yield member.tobuf()

    (tmp_path / "context").mkdir()
    with pytest.raises(FailedPrecondition, match="malformed"):
        await contexts.unpack(archive(), tmp_path / "context")
    assert not (tmp_path / "a").exists()


@pytest.mark.root
async def test_each_disk_is_watched(tmp_path, monkeypatch):
    async def build():
        (tmp_path / "layer").write_bytes(bytes(2 << 20))
        await asyncio.Event().wait()

    monkeypatch.setattr(builder, "DISK_INTERVAL", 0.01)
    with mounted(tmp_path, "257m"):
        building = asyncio.create_task(build())
        with pytest.raises(FailedPrecondition, match=f"the disk of {tmp_path} is nearly full"):
            await builder.watch_disks(building, ["/", "/missing", str(tmp_path)], 1 << 40)
        building.cancel()


@contextmanager
def mounted(path, size):
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", path], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", path], check=True)
