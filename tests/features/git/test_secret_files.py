"""The `file` of a secret that git ignores: stored with the stack, and given to nothing but the secret."""

import base64
import io

import pytest

from swarmpy.cli.main import main
from swarmpy.client.api import Client
from swarmpy.features.git.adapter import loader
from swarmpy.features.git.plan import variables
from swarmpy.features.git.port import LoadOptions
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import EnvSettings
from swarmpy.plan.access.masking import Mask
from tests.features.git.commits import commits

__all__ = ["commits"]

PATH = "secrets/db password.txt"
SHOP = f"""services:
  db: {{image: postgres, secrets: [password]}}
secrets:
  password: {{file: ./{PATH}}}
  unused: {{file: ./unused.txt}}
"""
BINARY = b"\xff\0key\r\n"


def store(commits, **change):
    commits.submit(c.ChangeVariables(**{"stack": "s", "path": PATH, "deploy": False} | change))


def mounted(commits):
    [file] = commits.state.service_named("s_db").view.task_template.container.files
    return commits.state.secrets[file.id].data


def test_the_error_has_the_command_and_the_stored_bytes_become_the_secret(commits):
    output = commits.push(SHOP, "failed")
    assert f"`swarmpy stack env set --path '{PATH}' --value-file FILE --no-deploy s`" in output
    assert "unused.txt --value-file" not in output
    assert not list(commits.state.secrets)
    for content in (BINARY, b"rotated"):
        store(commits, content=content)
        commits.push()
        assert mounted(commits) == content
    assert "is up to date" in commits.push()
    assert not (commits.folder / "secrets").exists()
    store(commits, remove_file=True)
    assert "is not committed" in commits.push(expected="failed")


def test_a_config_is_stored_likewise(commits):
    text = "services: {web: {image: app, configs: [site]}}\nconfigs: {site: {file: site.conf}}"
    output = commits.push(text, "failed")
    assert (
        'of config "site" is not committed: store it with `swarmpy stack env set --path site.conf' in output
    )
    store(commits, path="site.conf", content=BINARY)
    assert "no effect" not in commits.push()
    [file] = commits.state.service_named("s_web").view.task_template.container.files
    assert commits.state.configs[file.id].data == BINARY


def test_it_replaces_a_committed_file_also_for_a_build_and_is_named_if_it_has_no_effect(commits):
    (commits.folder / "token").write_text("placeholder")
    (commits.folder / "Dockerfile").write_text("FROM app\n")
    text = "services: {web: {build: {context: ., secrets: [token]}}}\nsecrets: {token: {file: token}}"
    (commits.folder / "compose.yaml").write_text(text)
    env = EnvSettings(secret_files={"token": BINARY, "typo": b"x"})
    project, _ = loader.load(LoadOptions(stack="s", env=env))
    assert (project.error, project.sections[0].secrets) == ("", {"token": BINARY})
    assert [text for text in project.warnings if "no effect" in text] == [
        "the stored file typo has no effect: no secret or config names it"
    ]


def test_it_is_masked_kept_by_new_variables_and_hidden_from_previews(commits):
    store(commits, content=b"12345\n")
    follow = commits.state.follows["s"]
    assert Mask.of(commits.state, follow, follow.repository, follow.settings).apply("pin 12345") == "pin ***"
    replaced = variables.replaced(commits.state, "s", follow.settings, previews=False)
    assert replaced.entries(previews=False) == [(PATH, "", "12345\n")]
    assert replaced.entries(previews=True) == []


@pytest.mark.parametrize(
    "change",
    [
        {"values": {"A": "1"}},
        {"content": b"x", "path": ""},
        {"content": b"x", "path": "../x"},
        {"content": b"x", "path": "api.env"},
        {"content": b"x" * 200_000},
    ],
)
def test_a_mistake_changes_nothing(commits, change):
    store(commits, content=b"key")
    store(commits, path="api.env", values={"A": "1"})
    before = commits.state.follows["s"]
    with pytest.raises(InvalidArgument):
        store(commits, **change)
    assert commits.state.follows["s"] == before


@pytest.mark.parametrize(("content", "status"), [(BINARY, 0), (b"", 1)])
def test_the_cli_sends_the_file_byte_for_byte(monkeypatch, content, status):
    sent = []
    monkeypatch.setattr(Client, "call", lambda *args: sent.append(args[-1]) or {"builds": []})
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))
    assert main(["stack", "env", "set", "--path", PATH, "--value-file", "-", "s"]) == status
    assert b"".join(base64.b64decode(body["content"]) for body in sent) == content
