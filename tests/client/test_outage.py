"""Every wait outlasts an outage, with the one policy, and never starts its work again."""

import ast

import pytest

from swarmpy.cli.commands.node import add
from swarmpy.cli.commands.service import cron, rebalance
from swarmpy.cli.commands.swarm import ca, underlay
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client import outage
from swarmpy.client.api import ApiError, Client
from swarmpy.client.errors import (
    CommandError,
    ConnectionLostError,
    DaemonUnreachableError,
    RequestTimeoutError,
)
from swarmpy.features.addresses.cli import handlers as addresses
from swarmpy.features.git.cli import handlers as git
from swarmpy.features.maintenance.cli.api import Api
from swarmpy.features.oneoff.cli import handlers as oneoff
from swarmpy.features.snapshots.cli import handlers as snapshots
from swarmpy.features.snapshots.cli import restore
from tests.conventions import ROOT

HOST = "unix:///nowhere"
OUTAGE = (
    ApiError(503, "no leader"),
    ConnectionLostError("reset"),
    DaemonUnreachableError(HOST),
    RequestTimeoutError("late"),
)
BUILD = {"number": 1, "log": "", "release": None, "state": "succeeded"}
RESTORED = {"snapshot": {"volumes": ["data"]}, "manager": {"grace_period": 0}}
WAITS = {
    "service run": (
        lambda client: cron._wait_for_run(client, "job", 1, quiet=True),
        [{"runs": [{"iteration": 1, "state": "succeeded"}]}],
    ),
    "service rebalance": (
        lambda client: rebalance._follow(client, {"id": "web"}),
        [{"state": "completed", "moves": []}],
    ),
    "swarm ca --rotate": (lambda client: ca._follow(client, quiet=True), [{"rotation": None, "root": ""}]),
    "swarm update --underlay": (
        lambda client: underlay._await_switch(client, "wireguard"),
        [{"Change": None, "Mode": "wireguard"}],
    ),
    "node add": (
        lambda client: add._await_ready(client, "id"),
        [{"Status": {"State": "ready"}, "Spec": {"Role": "worker"}}],
    ),
    "node upgrade": (lambda _: Api(HOST).volumes(), [{"volumes": []}]),
    "address add": (
        lambda client: addresses._follow(client, {"id": "id", "warnings": []}, detach=False),
        [{"address": "shop.test", "status": "ok", "nodes": ["m1"]}],
    ),
    "snapshot create": (
        lambda _: snapshots._run(ParsedArgs("", HOST), verify=False),
        [{"retention": "", "ended_at": "now"}],
    ),
    "restore --from-snapshot": (lambda client: restore._follow_volumes(client, RESTORED), [{"restores": []}]),
    "run": (
        lambda client: oneoff._exit_code(client, "/run"),
        [{"state": "exited", "delivered": True, "exit_code": 0}],
    ),
    "stack follow": (
        lambda client: git.wait_for_build(client, "shop", 1),
        [{"error": "", "build": BUILD}, BUILD, []],
    ),
}
"""Each command's wait, and the replies that end it."""
OTHER_SLEEPS = {
    "cli/commands/node/log_loss.py": "pauses once, so that a person can interrupt",
    "cli/commands/swarm/start_daemon.py": "waits for a daemon that it has started",
    "cli/commands/system/install.py": "waits for a daemon that it has started",
    "cli/commands/system/stats.py": "refreshes a display",
    "cli/commands/task_access/execute.py": "must not miss the one report of a broken session",
    "cli/commands/task_access/port_forward.py": "serves until it is interrupted",
    "features/maintenance/cli/dns.py": "polls through maintenance's Api",
    "features/maintenance/cli/reboot.py": "polls through maintenance's Api",
}


@pytest.fixture
def replies(monkeypatch):
    """What the reads return or raise, in order."""
    queue = []
    started = set()

    def call(_client, method, path, *_args, **_more):
        if path == "/swarmpy/v1/progress":
            return {"services": []}
        if method != "GET":
            assert path not in started
            started.add(path)
            return {"id": "id"}
        if isinstance(queue[0], Exception):
            raise queue.pop(0)
        return queue.pop(0)

    monkeypatch.setattr(Client, "call", call)
    monkeypatch.setattr("time.sleep", lambda _: None)
    return queue


@pytest.mark.parametrize("command", WAITS)
def test_a_wait_outlasts_an_outage(command, replies):
    wait, ending = WAITS[command]
    replies += [reply for one in ending for reply in (*OUTAGE, *OUTAGE, one)]
    wait(Client(HOST))
    assert not replies


@pytest.mark.parametrize("command", WAITS)
@pytest.mark.parametrize(("error", "tries"), [(OUTAGE[0], 2), (ApiError(403, "denied"), 1)])
def test_a_wait_ends_with_the_timeout_or_a_refusal(command, error, tries, replies, monkeypatch):
    monkeypatch.setattr(outage, "OUTAGE_TIMEOUT", -1)
    replies += [error] * tries
    with pytest.raises(CommandError, match=error.text):
        WAITS[command][0](Client(HOST))
    assert not replies


def test_follow_outlasts_a_failed_poll_of_the_repository(replies, capsys):
    replies += [{"error": "timed out", "build": None}, {"error": "timed out", "build": BUILD}, BUILD, []]
    git.wait_for_build(Client(HOST), "shop", 1)
    assert (replies, capsys.readouterr().err.count("cannot read the repository: timed out")) == ([], 1)


def test_no_command_polls_with_a_policy_of_its_own():
    package = ROOT / "swarmpy"
    own = set()
    for path in package.glob("**/cli/**/*.py"):
        calls = {
            ast.unparse(node.func)
            for node in ast.walk(ast.parse(path.read_text()))
            if isinstance(node, ast.Call)
        }
        if "time.sleep" in calls and "outlast_outage" not in calls:
            own.add(str(path.relative_to(package)))
    assert own == OTHER_SLEEPS.keys()
