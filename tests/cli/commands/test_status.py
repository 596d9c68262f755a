"""`swarmpy status` without a report, and the flags that several commands share."""

import json

import pytest

from swarmpy.cli.parser import flags, registry
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import ApiError, Client
from swarmpy.client.errors import ConnectionLostError, DaemonUnreachableError, RequestTimeoutError


@pytest.mark.parametrize(
    ("error", "command"),
    [
        (ApiError(503, "no leader"), "swarmpy status"),
        (RequestTimeoutError("late"), "journalctl -u swarmpy -n 50"),
        (ConnectionLostError("reset"), "journalctl -u swarmpy -n 50"),
        (DaemonUnreachableError("here"), "journalctl -u swarmpy -n 50"),
    ],
)
def test_no_answer_is_never_good_news(swarmpy, monkeypatch, error, command):
    def fail(*_args, **_query):
        raise error

    monkeypatch.setattr(Client, "get", fail)
    done = swarmpy("status")
    first, *_, last = done.out.splitlines()
    assert (done.code, first, last.strip()) == (1, "Cannot tell whether all is well.", f"Next: {command}")
    assert json.loads(swarmpy("status", "--format", "json").out)["verdict"] == "unknown"


def test_a_new_machine_is_told_to_create_a_cluster(swarmpy, monkeypatch, tmp_path):
    host = f"unix://{tmp_path}/none"
    monkeypatch.setattr("swarmpy.features.status.cli.handlers.DEFAULT_HOST", host)
    monkeypatch.setattr("swarmpy.features.status.cli.handlers.STATE_DIR", tmp_path / "state")
    assert swarmpy("-H", host, "status").out.endswith("Next: sudo swarmpy init\n")


@pytest.mark.parametrize("spelling", ["--plan", "--dry-run"])
def test_plan_and_dry_run_are_the_same(spelling):
    commands = [one for group in registry.GROUPS for one in registry.load_group(group).commands]
    commands += map(registry.load_top_level, registry.TOP_LEVEL)
    having = [(one, flag.name) for one in commands for flag in one.flags if flag.name in ("plan", "dry-run")]
    assert len(having) >= 10
    for command, name in having:
        parsed = flags.parse(command, [spelling, *["x"] * command.arg_count[0]], ParsedArgs("", ""))
        assert parsed.get_bool(name), command.name


def test_a_command_without_either_refuses_both(swarmpy):
    assert {swarmpy("service", "rm", flag, "web").code for flag in ("--plan", "--dry-run")} == {125}


@pytest.mark.parametrize("words", [("web",), ("--since", "1h")])
def test_explain_has_format_json(swarmpy, monkeypatch, words):
    monkeypatch.setattr(Client, "get", lambda *_args, **_query: {"notices": []})
    assert json.loads(swarmpy("explain", "--format", "json", *words).out) == {"notices": []}


@pytest.mark.parametrize(
    ("command", "loss"), [("volume use", "lose whatever"), ("backup", "leaves out the data")]
)
def test_help_says_what_is_lost(swarmpy, command, loss):
    assert loss in " ".join(swarmpy(*command.split(), "--help").out.split())
