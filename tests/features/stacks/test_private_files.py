"""The uncommitted `.env` that a build may not copy into the image of a new service with a port."""

import subprocess

import pytest

from swarmpy import compose
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.features.stacks.cli import private_files
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]  # a fixture

WEB = "services: {web: {build: ., ports: ['8080:80']}}"


@pytest.mark.parametrize(
    ("name", "copy", "ignored", "is_refused"),
    [
        (".env", "COPY . /www", "", True),
        (".env.local", "ADD * /www/", "", True),
        ("api/.env", "COPY api /www", ".env", True),
        (".env", "COPY . /www", "*\n!.*", True),
        (".env", "COPY . /www", ".env", False),
        (".env", "COPY . /www", "!.env", False),
        ("api/.env", "COPY . /www", "!**/.env", False),
        (".env", "COPY . /www\nCOPY ./.env /app/", "", False),
        (".env", "COPY .env* /app/", "", False),
        (".env", "COPY api /www", "", False),
        (".env.example", "COPY . /www", "", False),
    ],
)
def test_which_builds_are_refused(tmp_path, name, copy, ignored, is_refused):
    (tmp_path / "api").mkdir()
    files = {"compose.yaml": WEB, name: "A=1", "Dockerfile": f"FROM app\n{copy}", ".dockerignore": ignored}
    for path, text in files.items():
        (tmp_path / path).write_text(text)
    project = compose.load([str(tmp_path / "compose.yaml")], environ={})
    private_files.check(project, "shop", ["shop_other"])
    if is_refused:
        with pytest.raises(CommandError, match=f"`{name}` leaves it out"):
            private_files.check(project, "shop", ["shop_web"])
        for words in (("init", "-q"), ("add", name)):
            subprocess.run(["git", "-C", tmp_path, *words], check=True)
    private_files.check(project, "shop", ["shop_web"])


@pytest.mark.parametrize(
    ("before", "text", "is_refused"),
    [
        ("", WEB, True),
        (WEB.replace("build: .", "image: app"), WEB, False),
        ("", WEB.replace("8080:80", "5432:5432"), False),
    ],
)
async def test_only_a_new_service_whose_port_is_opened_counts(deploy, tmp_path, before, text, is_refused):
    (tmp_path / ".env").write_text("A=1")
    (tmp_path / "Dockerfile").write_text("FROM app\nCOPY . /www")
    if before:
        await deploy(text=before)
    _, output = await deploy("--build", text=text)
    assert ("copies the uncommitted .env" in output, "copies private files" in output) == (
        is_refused,
        not is_refused,
    )
