"""A followed stack does without the mount of a time zone file that nodes lack."""

import pytest

from swarmpy.features.git import streams
from swarmpy.features.stacks.plan.deploy import Survey
from swarmpy.model.streams.bind_sources import Source
from tests.features.git.commits import commits

__all__ = ["commits"]

ZONE, LOCAL = "/etc/timezone", "/etc/localtime"
SHOP = f"services: {{web: {{image: app, volumes: ['{ZONE}:{ZONE}:ro', '{LOCAL}:{LOCAL}:ro']}}}}"
FILE = Source(kind="file")
NOTE = f"{ZONE} is not mounted"


@pytest.fixture
def zones(commits, monkeypatch):
    """What each node has at /etc/timezone. One that is left out does not answer."""
    found = {node.id: FILE for node in commits.state.nodes}

    async def inspect(*_):
        sources = {key: {ZONE: source, LOCAL: FILE} for key, source in found.items()}
        return Survey(
            sources, {node.id: "it is down" for node in commits.state.nodes if node.id not in found}
        )

    monkeypatch.setattr(streams, "inspect_sources", inspect)
    commits.grant(f"bind-ro={ZONE}", f"bind-ro={LOCAL}", "managers")
    return found


def mounts(commits):
    template = commits.state.service_named("s_web").view.task_template
    return sorted(mount.source for mount in template.container.mounts)


@pytest.mark.parametrize("lacking", [1, 100])
@pytest.mark.parametrize("source", [Source(), Source(kind="directory")], ids=["missing", "left by Compose"])
def test_it_is_left_out_and_stays_so_while_that_node_is_down(commits, zones, source, lacking):
    zones.update(dict.fromkeys(list(zones)[:lacking], source))
    assert NOTE in commits.push(SHOP)
    assert mounts(commits) == [LOCAL]
    assert not commits.state.service_named("s_web").view.task_template.placement.constraints
    del zones[next(iter(zones))]
    assert "is up to date" in commits.push()


def test_a_task_keeps_the_file_for_as_long_as_its_node_has_it(commits, zones):
    assert NOTE not in commits.push(SHOP)
    [task] = commits.state.tasks
    zones.update(dict.fromkeys(zones.keys() - {task.node_id}, Source()))
    commits.push()
    assert (mounts(commits), [one.id for one in commits.state.tasks]) == ([LOCAL, ZONE], [task.id])
    zones[task.node_id] = Source()  # as after an upgrade to Debian 13
    assert NOTE in commits.push()
    assert mounts(commits) == [LOCAL]
