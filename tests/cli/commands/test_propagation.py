"""The end of a wait: for all nodes, through an outage, and with what nothing serves first."""

import pytest

from swarmpy.cli.commands import propagation
from swarmpy.cli.commands.service.waiting.outcome import OutcomeReporter, outages_first
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client import outage
from swarmpy.client.api import ApiError, Client
from swarmpy.client.errors import DaemonUnreachableError

SETTLED = {"version": 7, "nodes": 2, "behind": [], "failing_proxies": {}, "ending_releases": []}


class Replies:
    def __init__(self, *replies):
        self.remaining, self.asked = list(replies), []

    def call(self, _method, _path, body):
        self.asked.append(body.get("Propagation"))
        if isinstance(reply := self.remaining.pop(0), Exception):
            raise reply
        return reply


def report(**fields):
    return {"propagation": SETTLED | fields}


def test_wait_lasts_until_nodes_and_history_have_followed_the_first_version(monkeypatch):
    monkeypatch.setattr(outage, "RETRY_INTERVAL", 0)
    outages = (ApiError(503, "no leader"), DaemonUnreachableError("host"))
    client, lines = Replies(report(behind=["w1"]), *outages, report(ending_releases=["shop"]), report()), []
    assert propagation.wait_for_nodes(client, ["id"], lines.append) == []
    assert client.asked == [0, 7, 7, 7, 7]
    assert [line.partition(":")[0] for line in lines] == ["Waiting up to 120 s for an answer"]


def test_wait_fails_if_the_cluster_stays_without_a_leader(monkeypatch):
    monkeypatch.setattr(outage, "RETRY_INTERVAL", 0)
    monkeypatch.setattr(outage, "OUTAGE_TIMEOUT", -1)
    with pytest.raises(CommandError, match="no leader\nThe change is stored"):
        propagation.wait_for_nodes(Replies(*[ApiError(503, "no leader")] * 2), report=lambda _: None)


@pytest.mark.parametrize("fields", [{"behind": ["w1"]}, {"failing_proxies": {"w1": "no haproxy"}}])
def test_node_that_does_not_follow_is_named(monkeypatch, fields):
    monkeypatch.setattr(propagation, "TIMEOUT", -1)
    lines = []
    assert propagation.wait_for_nodes(Replies(report(**fields)), ["id"], lines.append) == ["w1"]
    assert [line.startswith("Warning: node w1 ") for line in lines] == [True]


def test_wait_fails_if_no_proxy_works():
    with pytest.raises(CommandError, match=r"^Nothing serves the routes"):
        propagation.wait_for_nodes(Replies(report(failing_proxies={"m1": "a", "w1": "b"})), ["id"])


def test_failure_begins_with_what_nothing_serves_once():
    down = {"outage": {"summary": "nothing serves shop.test", "advice": "run 'undo'"}}
    client = Replies({"services": [{"outage": None}, down]})
    with pytest.raises(CommandError) as caught, outages_first(client, ["a"]), outages_first(client, ["a"]):
        raise CommandError("update paused")
    assert caught.value.message == "Nothing serves shop.test: run 'undo'\nupdate paused"


@pytest.mark.parametrize(("last", "shown"), [("no database", 1), ("syntax error", 2)])
def test_last_failure_s_log_is_shown_if_it_differs_from_the_first(monkeypatch, last, shown):
    logs = {"t1": "no database", "t5": last}
    monkeypatch.setattr(
        "swarmpy.cli.commands.service.waiting.outcome.last_log_lines",
        lambda _host, task: [f"Log of {task}:", logs[task]],
    )
    reports, client = [], Client("unix:///unused")
    reporter = OutcomeReporter(reports.append)
    failing = {"cause": "exit code 1", "summary": "failed"}
    reporter.failures(client, {"name": "web", "failing": failing | {"log_task": "t1"}})
    reporter.update_failure(client, {"name": "web", "failing": failing | {"log_task": "t5"}})
    assert (len(reports), reports[-1].splitlines()[-1]) == (shown, last)
