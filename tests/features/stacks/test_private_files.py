"""The private files that a new service with a port may get neither by its build nor in a mounted folder."""

import asyncio
import re
import shlex
import subprocess

import pytest

from swarmpy import compose
from swarmpy.cli.main import main
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.features.stacks.cli import private_files
from swarmpy.model.labels.private_files import LABEL, MAX_NAMES
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]  # a fixture

WEB = "services: {web: {build: ., ports: ['8080:80']}}"
READER = "services: {web: {build: ., env_file: [{path: api/variables, required: false}]}}"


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
        ("prod.env", "COPY . /www", "", True),
        *((name, "COPY . /www", "", True) for name in ("api/variables", "given", "key")),
        ("other", "COPY . /www", "", False),
    ],
)
def test_which_builds_are_refused(tmp_path, name, copy, ignored, is_refused):
    (tmp_path / "api").mkdir()
    files = {"compose.yaml": READER, name: "A=1", "Dockerfile": f"FROM app\n{copy}", ".dockerignore": ignored}
    if name == "key":
        files["compose.yaml"] += "\nsecrets: {key: {file: key}}"
    for path, text in files.items():
        (tmp_path / path).write_text(text)
    given = [str(tmp_path / name)] if name == "given" else []
    project = compose.load([str(tmp_path / "compose.yaml")], environ={}, env_files=given)
    copies = list(private_files.find(project, "shop"))
    private_files.review(copies, [], ["shop_other"])
    if is_refused:
        with pytest.raises(CommandError, match=rf"private files \({name}\)"):
            private_files.review(copies, [], ["shop_web"])
        for words in (("init", "-q"), ("add", name)):
            subprocess.run(["git", "-C", tmp_path, *words], check=True)
        (tmp_path / ".dockerignore").write_text(f"{ignored}\n.git")
    private_files.review(list(private_files.find(project, "shop")), [], ["shop_web"])


@pytest.mark.parametrize(
    ("before", "text", "is_refused"),
    [
        ("", WEB, True),
        (WEB.replace("build: .", "image: app"), WEB, False),
        ("", WEB.replace("'8080:80']", "'5432:5432'], x-routes: ['a.test,port=80']"), False),
    ],
)
async def test_only_a_new_service_whose_port_is_opened_counts(deploy, tmp_path, before, text, is_refused):
    (tmp_path / ".env").write_text("A=1")
    (tmp_path / "Dockerfile").write_text("FROM app\nCOPY . /www")
    if before:
        await deploy(text=before)
    _, output = await deploy("--build", text=text)
    assert ("may then download" in output, "answer 404" in output) == (is_refused, not is_refused)


async def test_the_advised_choice_allows_only_the_files_that_it_names(rig, deploy, tmp_path):
    (tmp_path / "Dockerfile").write_text("FROM app\nCOPY . /www")
    for name in (".git", "it's é.env"):
        (tmp_path / name).write_text("A=1")
        _, output = await deploy("--build", text=WEB)
        assert f"private files ({name}), which visitors" in output
        [command] = re.findall("run 'swarmpy (set .*)'", output)
        assert await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", *shlex.split(command)]) == 0
    assert "private files" not in (await deploy("--build", text=WEB))[1]


@pytest.mark.parametrize(
    ("mount", "hidden"),
    [
        (".:/www:ro", ".env,live"),
        ("./site:/www:ro", "live"),
        ("./site/live:/live:ro", None),
        ("/:/host:ro", None),
    ],
)
async def test_the_files_in_a_mounted_folder_are_hidden_too(rig, deploy, tmp_path, mount, hidden):
    (tmp_path / "site").mkdir()
    for name in (".env", "site/live"):
        (tmp_path / name).write_text("A=1")
    text = f"services: {{web: {{image: app, env_file: site/live, volumes: ['{mount}']}}}}"
    code, output = await deploy(text=text)
    assert (code, rig.control.current.service_named("shop_web").view.labels.get(LABEL)) == (0, hidden)
    assert ("public-file=live'" in output) == bool(hidden)


def test_a_deployment_without_a_build_keeps_the_names():
    specs = [{"Name": "web"}, {"Name": "db"}]
    copy = private_files.Copy("web", None, ["a/prod.env", ".git"], [])
    private_files.mark(specs, [copy], {"web": {"Labels": {LABEL: "old.env"}}})
    assert specs == [{"Name": "web", "Labels": {LABEL: ".git,old.env,prod.env"}}, {"Name": "db"}]


def write(folder, *names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("A=1")


@pytest.mark.parametrize(
    ("mounts", "name", "found"),
    [
        (".:/www", ".env", "/www/.env"),
        (".:/www", ".git/config", "/www/.git"),
        (".:/www", "apps/web/prod.env", "/www/apps/web/prod.env"),
        ("./a:/www:ro", "a/b/c/d/e/.env.local", "/www/b/c/d/e/.env.local"),
        ("bound:/www", ".env", "/www/.env"),
        (".:/www", "a/b/c/d/read", "/www/a/b/c/d/read"),
        (".:/www", "data/anna/files/notes.env", ""),
        (".:/www", "node_modules/a/.env", ""),
        (".:/www", ".env.example", ""),
        (".:/www, /dev/null:/www/.env", ".env", ""),
        (".:/www, /www/api", "api/.env", ""),
        ("./public:/www, ./.env:/app/.env", ".env", ""),
    ],
)
def test_which_mounts_are_refused(tmp_path, mounts, name, found):
    write(tmp_path, name)
    (file := tmp_path / "compose.yaml").write_text(f"""
services: {{web: {{image: app, volumes: [{mounts}], env_file: [{{path: a/b/c/d/read, required: false}}]}}}}
volumes: {{bound: {{driver_opts: {{type: none, o: bind, device: {tmp_path}}}}}}}
""")
    project = compose.load([str(file)], environ={})
    copies = private_files.find(project, "shop", compose.convert(project, "shop").services)
    assert " ".join(path for copy in copies for path in copy.unnamed) == found


MOUNTED = "services: {web: {image: app, volumes: ['.:/app:ro', './api:/api:ro'], ports: ['8080:80']}}"


async def test_a_new_service_with_a_port_and_such_a_folder_needs_one_command(rig, deploy, tmp_path):
    write(tmp_path, ".env", ".git/config", "api/prod.env")
    assert (await deploy("--plan", text=MOUNTED))[0] == 0
    code, output = await deploy(text=MOUNTED)
    assert (code, rig.control.current.service_named("shop_web")) == (1, None)
    [command] = re.findall("run 'swarmpy (set .*)'", output)
    assert await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", *shlex.split(command)]) == 0
    code, output = await deploy(text=MOUNTED)
    assert (code, "private files" in output) == (0, False)


@pytest.mark.parametrize("count", [1, MAX_NAMES + 1])
async def test_a_running_service_is_only_warned_of_its_folder(deploy, tmp_path, count):
    write(tmp_path, "api/index.html")
    assert (await deploy(text=MOUNTED))[0] == 0
    write(tmp_path, *(f"{number}.env" for number in range(count)))
    code, output = await deploy(text=MOUNTED)
    assert (code, "but a published port does not" in output) == (0, True)


def test_one_command_allows_what_a_service_both_copies_and_mounts(tmp_path):
    write(tmp_path, ".env", ".git/config")
    (tmp_path / "Dockerfile").write_text("FROM app\nCOPY . /app")
    (tmp_path / ".dockerignore").write_text(".git")
    (file := tmp_path / "compose.yaml").write_text("services: {web: {build: ., volumes: ['.:/app']}}")
    project = compose.load([str(file)], environ={})
    copies = list(private_files.find(project, "shop", compose.convert(project, "shop").services))
    with pytest.raises(CommandError) as refusal:
        private_files.review(copies, [], ["shop_web"])
    commands = set(re.findall("run '(.*)'", refusal.value.message))
    assert commands == {"swarmpy set shop_web public-file=.env public-file=.git"}
