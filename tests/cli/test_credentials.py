"""Reading registry credentials from Docker's configuration, and errors for malformed files."""

import base64
import json
from pathlib import Path

import pytest

from swarmpy.cli.credentials import auth_header
from swarmpy.cli.parser.definitions import CommandError

IMAGE = "registry.example:5000/web:1"


def test_credentials_are_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    entry = {"auth": base64.b64encode(b"me:secret").decode()}
    (tmp_path / "config.json").write_text(json.dumps({"auths": {"registry.example:5000": entry}}))
    found = json.loads(base64.urlsafe_b64decode(auth_header(IMAGE)))
    assert found == {"serveraddress": "registry.example:5000", "username": "me", "password": "secret"}


@pytest.mark.parametrize("text", [
    "", "{", "[]", "7", '"x"', "[" * 100_000, '{"auths": []}', '{"auths": 7}', '{"credHelpers": ["x"]}',
    '{"auths": {"registry.example:5000": "x"}}', '{"auths": {"registry.example:5000": {"auth": 7}}}',
    '{"auths": {"registry.example:5000": {"username": ["x"]}}}',
    '{"auths": {"registry.example:5000": {"auth": "!\\u00e9"}}}',
])  # fmt: skip
def test_malformed_config_gives_one_line_error(
    text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    (tmp_path / "config.json").write_text(text)
    with pytest.raises(CommandError) as refused:
        auth_header(IMAGE)
    assert "credentials" in refused.value.message
    assert str(tmp_path / "config.json") in refused.value.message
    assert "\n" not in refused.value.message


def test_null_values_are_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    (tmp_path / "config.json").write_text('{"auths": null, "credHelpers": null, "credsStore": null}')
    assert json.loads(base64.urlsafe_b64decode(auth_header(IMAGE))) == {}


HELPER = """#!/bin/sh
read -r registry
case "$1 $registry" in
"get registry.example:5000") echo '{"Username": "helped", "Secret": "s3"}' ;;
"get https://index.docker.io/v1/") echo '{"Username": "<token>", "Secret": "t0"}' ;;
"get locked.example") echo "the keyring is locked"; exit 1 ;;
"get garbled.example") echo "hello" ;;
*) echo "credentials not found in native keychain"; exit 1 ;;
esac
"""


@pytest.fixture
def configure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Write config.json and a working credential helper named `test`."""
    (tmp_path / "docker-credential-test").write_text(HELPER)
    (tmp_path / "docker-credential-test").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return lambda **config: (tmp_path / "config.json").write_text(json.dumps(config))


def decoded_auth_header(image: str) -> dict[str, str]:
    return json.loads(base64.urlsafe_b64decode(auth_header(image)))


@pytest.mark.parametrize(
    "config",
    [{"credsStore": "test"}, {"credsStore": "absent", "credHelpers": {"registry.example:5000": "test"}}],
)
def test_credential_helper_is_used(configure, config: dict) -> None:
    configure(auths={"registry.example:5000": {}}, **config)
    assert decoded_auth_header(IMAGE) == {
        "serveraddress": "registry.example:5000",
        "username": "helped",
        "password": "s3",
    }


def test_helper_may_return_token_or_nothing(configure) -> None:
    configure(credsStore="test")
    assert decoded_auth_header("nginx") == {
        "serveraddress": "https://index.docker.io/v1/",
        "identitytoken": "t0",
    }
    assert decoded_auth_header("public.example/web") == {}


@pytest.mark.parametrize(
    ("store", "image", "why"),
    [
        ("absent", IMAGE, "not installed"),
        ("test", "locked.example/a", "keyring is locked"),
        ("test", "garbled.example/a", "Expecting"),
    ],
)
def test_failing_helper_is_named_in_error(configure, store: str, image: str, why: str) -> None:
    configure(credsStore=store)
    with pytest.raises(CommandError, match=f"docker-credential-{store} failed .*{why}"):
        auth_header(image)


def test_auth_config_variable_takes_precedence_per_registry(configure, monkeypatch) -> None:
    configure(credsStore="test")
    entry = {"auth": base64.b64encode(b"ci:job").decode()}
    monkeypatch.setenv("DOCKER_AUTH_CONFIG", json.dumps({"auths": {"registry.example:5000": entry}}))
    assert decoded_auth_header(IMAGE)["username"] == "ci"
    assert decoded_auth_header("nginx")["identitytoken"] == "t0"
    monkeypatch.setenv("DOCKER_AUTH_CONFIG", "{")
    with pytest.raises(CommandError, match="DOCKER_AUTH_CONFIG"):
        auth_header(IMAGE)
