"""Error messages of the CLI: suggestions, causes and hints."""

from pathlib import Path

import pytest

from swarmpy.client.api import ApiError, Client
from swarmpy.model.errors import InvalidArgument
from swarmpy.node import addresses
from swarmpy.node.dependencies import Interface
from tests.cli.conftest import Run


@pytest.mark.parametrize(
    ("line", "code", "suggestion"),
    [
        ("servcie ls", 1, "service"),
        ("help servcie", 1, "service"),
        ("SERVICE ls", 1, "service"),
        ("service craete", 1, "create"),
        ("service lst", 1, "list"),
        ("volume mv", 1, "move"),
        ("restart web", 1, "service restart' or 'stack restart"),
        ("logs web", 1, "service logs' or 'stack logs' or 'route logs"),
        ("scale web=2", 1, "service scale"),
        ("rebalance", 1, "service rebalance"),
        ("unlock", 1, "swarm unlock"),
        ("ls", 1, "service ls' or 'stack ls' or 'node ls"),
        ("svc ls", 1, "service"),
        ("--hots x info", 125, "--host"),
        ("service --hlep", 125, "--help"),
        ("service create --replcias=2 web", 125, "--replicas"),
        ("service create -replicas 2 web", 125, "--replicas"),
        ("service update --env A=1 web", 125, "--env-add' or '--env-rm"),
        ("lab stauts", 1, "status"),
        ("lab status --nmae x", 125, "--name"),
        ("daemon --sokcet=/x", 125, "--socket"),
        ("daemon --balancer ipsv", 125, "ipvs"),
    ],
)
def test_mistyped_word_gets_a_suggestion(swarmpy: Run, line: str, code: int, suggestion: str) -> None:
    result = swarmpy(*line.split())
    assert (result.code, result.out) == (code, "")
    assert f"\n\nDid you mean '{suggestion}'?\n\n" in result.err


@pytest.mark.parametrize("line", ["frobnicate", "service xyzzy", "service ls --xyzzy", "lab status --workrs"])
def test_unlike_word_gets_no_suggestion(swarmpy: Run, line: str) -> None:
    result = swarmpy(*line.split())
    assert result.code != 0
    assert "Did you mean" not in result.err


def test_exec_options_after_the_service(swarmpy: Run) -> None:
    result = swarmpy("exec", "web", "-it", "sh")
    assert (result.code, "options go before the service" in result.err) == (1, True)


@pytest.mark.parametrize("bom", [b"", b"\xef\xbb\xbf"])
def test_env_file_with_invalid_utf8_names_the_line(swarmpy: Run, tmp_path: Path, bom: bytes) -> None:
    path = tmp_path / "env"
    path.write_bytes(bom + b"A=1\r\n# note\n\xff=2\n")
    result = swarmpy("service", "create", "--env-file", str(path), "web")
    assert result.code == 1
    assert f"invalid env file ({path}): invalid utf8 bytes at line 3" in result.err


def test_error_without_text_is_named_by_its_type(swarmpy: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def reset(*_args: object) -> None:
        raise ConnectionResetError

    monkeypatch.setattr("swarmpy.client.api.Response", reset)
    assert swarmpy("info").err.endswith(": ConnectionResetError\n")


@pytest.mark.parametrize("interfaces", [[], [Interface("eth0", "10.0.0.1"), Interface("eth1", "10.0.1.1")]])
def test_init_names_the_advertise_flag_once(
    swarmpy: Run, monkeypatch: pytest.MonkeyPatch, interfaces: list[Interface]
) -> None:
    with pytest.raises(InvalidArgument) as refusal:
        addresses.resolve_advertise("", ("0.0.0.0", 2377), lambda: interfaces)

    def refuse(*_args: object) -> None:
        raise ApiError(400, str(refusal.value))

    monkeypatch.setattr(Client, "call", refuse)
    result = swarmpy("init")
    assert (result.code, result.err.count("--advertise-addr")) == (1, 1)


@pytest.mark.parametrize("word", ["rm", "remove", "rmi", "delete"])
def test_image_rm_points_to_untag_and_prune(swarmpy: Run, word: str) -> None:
    result = swarmpy("image", word, "app")
    assert result.code == 1
    assert "'swarmpy image untag IMAGE'" in result.err
    assert "'swarmpy image prune'" in result.err
