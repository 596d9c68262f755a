"""Port conflicts reach stderr once, also with --quiet and if a node reports them late."""

from pathlib import Path
from typing import Any

import pytest

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.features.stacks.cli import deploy
from tests.cli.conftest import Run
from tests.cli.fake_swarm_daemon import FakeDaemon

QUICK = ("-q", "--update-monitor", "10ms", "--no-resolve-image")


@pytest.fixture
def conflicts(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The known conflicts. Each write of a service warns of one more, and yet another follows it."""
    known: list[str] = []
    call = Client.call

    def answer(self: Client, method: str, path: str, body: Any = None, **options: Any) -> Any:
        if path == "/swarmpy/v1/progress" and body.get("Conflicts"):
            return {"services": [{"conflicts": list(known)}]}
        response = call(self, method, path, body, **options)
        if method == "POST" and path.startswith("/services/"):
            known.extend([f"early {len(known)}", f"late {len(known)}"])
            response["Warnings"] = [known[-2]]
        return response

    monkeypatch.setattr(Client, "call", answer)
    return known


def test_each_conflict_is_printed_once(daemon: FakeDaemon, conflicts: list[str], swarmpy: Run) -> None:
    created = swarmpy("service", "create", *QUICK, "--name", "a", "-p", "2222:80", "nginx:1")
    assert (created.code, created.err) == (0, "early 0\nWarning: late 0\n")
    updated = swarmpy("service", "update", *QUICK, "--publish-add", "2223:81", "a")
    assert (updated.code, updated.err) == (0, "early 2\nWarning: late 2\n")


def test_stack_that_fails_still_reports_a_late_conflict(
    daemon: FakeDaemon, conflicts: list[str], swarmpy: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any, **__: Any) -> None:
        conflicts.extend(["early", "late"])
        raise CommandError("tasks keep failing")

    step = {
        "kind": "service",
        "id": "id",
        "name": "s_a",
        "action": "create",
        "changes": [],
        "warnings": ["early"],
    }
    monkeypatch.setattr(deploy, "_send_deploy", lambda *_, plan: ([step], None))
    monkeypatch.setattr(deploy.releases, "read_history", lambda *_: {"warnings": [], "variables": None})
    monkeypatch.setattr(deploy, "wait_for_services", fail)
    path = tmp_path / "compose.yaml"
    path.write_text("services: {a: {image: nginx, ports: ['2222:80']}}")
    done = swarmpy("stack", "deploy", "-q", "--resolve-image", "never", "-c", str(path), "s")
    assert (done.code, done.err.count("early")) == (1, 1)
    assert done.err.endswith("Warning: late\ntasks keep failing\n")
