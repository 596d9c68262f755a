"""What `stack deploy` and its relatives keep out of a CI job's log, and out of an image."""

import subprocess

import pytest

from swarmpy import compose
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.features.stacks.cli import built_images, private_files
from tests.features.stacks.api_harness import stack
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]

FILE = """
services:
  db:
    image: db:1
    command: [serve, "--password=${PW}"]
    environment: {PASSWORD: "${PW}"}
    labels: {token: "${PW}"}
    healthcheck: {test: "check ${PW}"}
"""
SITE = "services:\n  web: {build: ., secrets: [key]}\nsecrets:\n  key: {file: keys/api.txt}\n"


async def test_plans_and_diffs_show_values_only_on_request(rig, deploy):
    async def outputs(*flags):
        return [
            await deploy("--plan", *flags, text=FILE, password="marked-3"),
            await stack(rig, "diff", *flags, "shop"),
            await stack(rig, "rollback", "--plan", *flags, "shop"),
        ]

    for password in ("marked-1", "marked-2"):
        assert "marked" not in (await deploy(text=FILE, password=password))[1]
    for code, text in await outputs():
        assert (code, "marked" in text) == (0, False), text
        assert "changed: labels[token], command, environment[PASSWORD], healthcheck" in text
    for code, text in await outputs("--reveal"):
        assert (code, '"marked-2"' in text) == (0, True), text


async def test_reveal_without_a_plan_changes_nothing(rig, deploy):
    await deploy(text=FILE, password="marked-1")
    before = rig.control.current.services
    for code, text in (await deploy("--reveal"), await stack(rig, "rollback", "--reveal", "shop")):
        assert (code, "add --plan" in text) == (1, True)
    assert rig.control.current.services is before


@pytest.fixture
def folder(tmp_path, monkeypatch):
    files = {
        "compose.yaml": SITE,
        "Dockerfile": "FROM nginx\nCOPY . /site\n",
        ".gitignore": ".env*\nkeys\nnode_modules\n",
        "public/index.html": "",
        "defaults.env": "",
        **dict.fromkeys(
            (".env", ".env.example", "api/.env.local", "keys/api.txt", "node_modules/a/.env"), "A=1"
        ),
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    for words in (["init", "-q"], ["add", "."]):
        subprocess.run(["git", *words], check=True)
    return tmp_path


def named():
    copies = private_files.find(compose.load([], environ={}, name="shop"), "shop")
    return [path for copy in copies for path in copy.unnamed]


@pytest.mark.parametrize(
    ("instruction", "expected"),
    [
        ("COPY . /site", [".env", ".git", "api/.env.local", "keys/api.txt"]),
        ('ADD --chown=1 ["./", "/site"]', [".env", ".git", "api/.env.local", "keys/api.txt"]),
        ("COPY api/ public /site/", ["api/.env.local"]),
        ("COPY .e* /site/", [".env"]),
        ("COPY public *.html /site/", []),
        ("COPY .env /site/", []),
        ("COPY --from=other . /site", []),
        ("RUN <<END\nit never ends", []),
    ],
)
def test_the_private_files_that_a_build_copies(folder, instruction, expected):
    (folder / "Dockerfile").write_text(f"FROM nginx\n{instruction}\n")
    assert named() == expected


@pytest.mark.parametrize("file", [".dockerignore", "Dockerfile.dockerignore"])
def test_the_advised_lines_exclude_them(folder, file):
    (folder / file).write_text("\n".join(named()))
    assert named() == []


async def test_the_warning_precedes_the_build(folder, deploy, monkeypatch):
    def build(*_, **__):
        raise CommandError("the build begins")

    monkeypatch.setattr(built_images, "build", build)
    _, text = await deploy("--build", text=SITE)
    assert "copies private files (.env, .git, " in text.partition("the build begins")[0]
