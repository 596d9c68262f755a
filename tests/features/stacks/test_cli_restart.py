"""Which services `stack restart` restarts, and in which order."""

from types import SimpleNamespace

import pytest

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.features.stacks.cli import restart
from swarmpy.model.labels.dependencies import LABEL, ORDER_LABEL

SPECS = {
    "web": {"Labels": {LABEL: "migrate:completed,elsewhere"}},
    "migrate": {"Labels": {ORDER_LABEL: "db"}},
    "db": {},
    "cache": {},
    "nightly": {"Mode": {"ReplicatedJob": {}}},
    "seed": {},
}


@pytest.mark.parametrize(("failing", "expected"), [("", ["cache", "db", "web"]), ("db", ["cache", "db"])])
def test_dependencies_go_first_and_nothing_that_runs_once_is_repeated(monkeypatch, failing, expected):
    states = dict.fromkeys(SPECS, "running") | {"seed": "complete"}
    objects = {
        "/services": [{"ID": name, "Spec": spec | {"Name": name}} for name, spec in SPECS.items()],
        "/tasks": [{"ServiceID": name, "Status": {"State": state}} for name, state in states.items()],
    }
    restarted = []

    def restart_all(_client, services, **_):
        restarted.extend(one["ID"] for one in services)
        return int(failing in restarted)

    monkeypatch.setattr(restart, "list_stack_objects", lambda _client, _stack, path: objects[path])
    monkeypatch.setattr(restart, "restart_all", restart_all)
    parsed = SimpleNamespace(host="unix:///unused", args=["shop"], get_bool=lambda _: False)
    if failing:
        with pytest.raises(CommandError, match="were not restarted"):
            restart.restart(parsed)
    else:
        assert restart.restart(parsed) == 0
    assert restarted == expected
