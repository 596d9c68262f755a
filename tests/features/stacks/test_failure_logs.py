"""Which tasks' last lines are saved when a release fails, and the file that has them."""

import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.features.stacks import agent
from swarmpy.features.stacks.plan.releases import progress
from swarmpy.model import commands as c
from swarmpy.model.errors import Unavailable
from swarmpy.model.streams.failure_logs import FailureLogs, Request, TaskLog
from swarmpy.plan.diagnostics import release_outcome
from tests.features.stacks.release_harness import JOB, Releases, app


class Watched(Releases):
    """Looks for the failed tasks when the leader does: just before it records the failure."""

    failed = ()

    def submit(self, command, caller=None):
        if isinstance(command, c.AdvanceRelease) and not self.failed:
            verdict = release_outcome.judge(self.now, self.state, self.state.releases[command.id])
            self.failed = list(progress.failed_tasks(self.state, verdict.failed))
        return super().submit(command, caller)


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"UpdateConfig": {"FailureAction": "rollback"}},
        {"labels": {"io.swarmpy.canary": "50%"}},
        {"name": "added"},
        {"name": "migrate", "Mode": JOB},
    ],
)
def test_the_failed_task_is_found(fields):
    h = Watched()
    h.deploy(app(1))
    h.deploy(app("crash", **fields), atomic=True)
    assert [task.view.container.image for task in h.failed] == ["app:crash"]


async def test_the_file_is_bounded_and_survives_damage(tmp_path, monkeypatch):
    monkeypatch.setattr(agent, "MAX_RELEASES", 2)
    (tmp_path / agent.PATH).write_bytes(b"\xff[")
    store = agent.FailureLogStore(FileDisk(tmp_path))
    tasks = (TaskLog(service="web", task="t", lines=("boom",)),)
    for release in "abcc":
        await store.keep(FailureLogs(release=release, tasks=tasks))
    assert [(await store.read(Request(release=key))).tasks for key in "abc"] == [(), tasks, tasks]
    await store.wipe()
    assert not (tmp_path / agent.PATH).exists()


async def test_a_failed_write_is_reported_with_its_cause(tmp_path):
    (tmp_path / agent.PATH).mkdir()
    store = agent.FailureLogStore(FileDisk(tmp_path))
    with pytest.raises(Unavailable, match="Is a directory"):
        await store.keep(FailureLogs(release="a"))
