"""How long a reboot waits for DNS, on a clock that only sleeping advances."""

from types import SimpleNamespace

import pytest

from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.features.maintenance.cli import api, dns

NODE = SimpleNamespace(id="n", name="w1")


class Run:
    """Another node serves from second `replaceable`, and the record is withdrawn at `withdrawn`."""

    def __init__(self, monkeypatch, replaceable, withdrawn):
        self.now, self.timeout, self.api = 0, 40, self
        self.replaceable, self.withdrawn = replaceable, withdrawn
        self.parsed = ParsedArgs("swarmpy node reboot", "")
        self.machines = {"n": SimpleNamespace(say=print)}
        for module in (api, dns):
            monkeypatch.setattr(module, "time", SimpleNamespace(sleep=self.sleep, monotonic=lambda: self.now))

    def sleep(self, seconds):
        self.now += seconds

    def cluster(self):
        return SimpleNamespace(now=self.now * 10**9)

    def addresses(self):
        record = {"address": "192.0.2.1", "node_id": "n", "owned": True}
        record["replaceable"] = self.now >= self.replaceable
        record["cached_until"] = "1970-01-01T00:02:00Z" if self.now >= self.withdrawn else None
        return [{"address": "edge.test", "type": "dns", "status": "ok", "error": "", "records": [record]}]


def test_it_waits_for_the_previous_node_and_then_for_the_caches(monkeypatch):
    run, renewals = Run(monkeypatch, 6, 10), []
    dns.await_replacement(run, NODE)
    assert run.now == 6
    dns.await_withdrawal(run, NODE, lambda: renewals.append(run.now))
    assert (run.now, renewals) == (120, [6, 10, 30, 50, 70, 90, 110])


def test_a_node_that_cannot_be_withdrawn_needs_consent(monkeypatch):
    run = Run(monkeypatch, 1000, 1000)
    dns.await_replacement(run, NODE)
    with pytest.raises(CommandError, match="no other node can take the place"):
        dns.await_withdrawal(run, NODE, print)
    run.parsed.values["allow-downtime"] = True
    dns.await_withdrawal(run, NODE, pytest.fail)
