"""What `stack follow` reads on the user's machine."""

import base64
import json

import pytest

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.features.git.cli import handlers
from swarmpy.model.images import registry_of


@pytest.fixture(autouse=True)
def logins(monkeypatch, tmp_path):
    auths = {host: {"username": host, "password": "x"} for host in ("ghcr.io", "https://index.docker.io/v1/")}
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("DOCKER_AUTH_CONFIG", json.dumps({"auths": auths}))


@pytest.mark.parametrize(
    ("given", "image", "user"),
    [
        ("ghcr.io", "ghcr.io/acme/web", "ghcr.io"),
        ("ghcr.io/acme", "ghcr.io/acme/web", "ghcr.io"),
        ("https://ghcr.io/", "ghcr.io/acme/web", "ghcr.io"),
        ("docker.io", "acme/web", "docker.io"),
        ("https://index.docker.io/v1/", "acme/web", "docker.io"),
    ],
)
def test_a_login_is_stored_where_its_images_find_it(given, image, user):
    header = handlers._logins([given])[registry_of(image)]
    assert user in json.loads(base64.urlsafe_b64decode(header))["username"]


@pytest.mark.parametrize(("given", "error"), [("ghcr", "invalid registry"), ("quay.io", "docker login")])
def test_a_registry_without_a_login_is_refused(given, error):
    with pytest.raises(CommandError, match=error):
        handlers._logins([given])


def test_an_empty_file_does_not_erase_the_stored_variables(tmp_path):
    (tmp_path / "prod.env").write_text("# the export failed\n")
    with pytest.raises(CommandError, match="has no variables"):
        handlers._variables([str(tmp_path / "prod.env")])
    assert handlers._variables([""]) == {}


def test_an_empty_file_does_not_erase_the_stored_token(tmp_path):
    (tmp_path / "token").write_text("\n")
    with pytest.raises(CommandError, match="has no token"):
        handlers._token(str(tmp_path / "token"))
    assert handlers._token("") == ""
