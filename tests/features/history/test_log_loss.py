"""Which kept logs would be lost with a node, and what the commands say about them."""

import pytest

from swarmpy.cli.commands.node import log_loss as cli
from swarmpy.cli.main import main
from swarmpy.features.history.plan import log_loss
from swarmpy.model.streams.kept_logs import Copied, Holding


def holding(node, hour, lines, service):
    return Holding(
        node=node, node_name=node, lines=lines, first=hour, last=hour, services=frozenset([service])
    )


def test_copies_count_only_for_their_own_hour_and_node():
    inventory = {
        1: [holding("m2", 1, 10, "copied"), holding("w1", 1, 4, "theirs")],
        2: [holding("m2", 2, 10, "partly")],
    }
    replies = [Copied([(0, 500), (1, 6)]), Copied([(1, 4), (2, 3)])]
    found = log_loss.without_copied(inventory, "m2", replies)
    assert found == [holding("m2", 2, 7, "partly"), holding("w1", 1, 4, "theirs")]
    own, copies, advice = log_loss.warnings("m2", "node m2", found)
    assert "loses 7 log lines (partly; " in own
    assert "4 log lines of node w1 (theirs; " in copies
    assert ("service logs" in advice, "route logs" in advice) == (True, False)
    assert not list(log_loss.warnings("m2", "node m2", []))


@pytest.mark.parametrize("command", ["leave --force", "node rm --force w1"])
@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_person_gets_time_to_interrupt_the_loss(monkeypatch, capsys, command, is_terminal):
    steps = []
    reply = {"lines": 1, "warnings": ["lost\x1b[2J"], "Swarm": {"ControlAvailable": False}}
    monkeypatch.setattr(cli.Client, "get", lambda *_, **__: reply)
    monkeypatch.setattr(cli.Client, "call", lambda *_, **__: steps.append("request"))
    monkeypatch.setattr(cli.time, "sleep", lambda _: steps.append("pause"))
    monkeypatch.setattr("sys.stderr.isatty", lambda: is_terminal)
    assert main(["-H", "unix:///nonexistent", *command.split()]) == 0
    assert steps == (["pause", "request"] if is_terminal else ["request"])
    error = capsys.readouterr().err
    assert ("Warning: lost" in error, "\x1b" in error) == (True, False)
