"""A run of a service that is not deployed, from the commit of a followed stack."""

import pytest

from swarmpy.features.git.plan import status
from swarmpy.features.oneoff.plan import cleanup
from swarmpy.model import commands as c
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.mounts import task_volumes
from tests.features.git.commits import commits

__all__ = ["commits"]

ID = "o" * 25
FILE = """
services:
  web: {image: "app:1"}
  seed:
    image: app:1
    profiles: [tools]
    command: [seed, all]
    depends_on: {web: {condition: service_healthy}}
    volumes: ["./rows.sql:/rows.sql:ro"]
    ports: ["8080:80"]
    deploy: {replicas: 2, labels: {io.swarmpy.autoscale: "min=2,max=3,cpu=70"}}
  probe: {image: "probe:1", profiles: [debug], pid: host}
"""


@pytest.fixture
def shop(commits):
    (commits.folder / "rows.sql").write_text("rows")
    commits.push(FILE)
    return commits


def add(shop, key, expected="succeeded", **options):
    shop.submit(c.RequestRun(stack="s", service=key, **options))
    [build] = (one for one in status.runs_of(shop.state, "s") if one.run == key)
    shop.carry_out(build)
    build = shop.state.builds[build.id]
    assert build.state == expected, build.reason
    return build.reason


def trace(shop):
    """Return what a run must not change."""
    state = shop.state
    return state.service_named("s_web"), history.releases_of(state, "s"), status.builds_of(state, "s")


def test_it_runs_its_own_command_once_and_leaves_the_stack_as_it_was(shop):
    before = trace(shop)
    add(shop, "seed")
    shop.settle()
    service = shop.state.service_named("s_seed")
    assert (shop.tasks(service.id), service.ports) == ([], ())
    shop.submit(c.CreateOneOff(id=ID, service=service.id))
    container = shop.state.tasks[ID].view.container
    assert (container.args, len(container.files)) == (("seed", "all"), 1)
    assert container.image == before[0].view.task_template.container.image
    shop.submit(c.AdvanceOneOff(id=ID, service=service.id, step="remove"))
    assert (shop.state.service_named("s_seed"), trace(shop)) == (None, before)


@pytest.mark.parametrize("hold", [False, True])
def test_it_joins_the_writer_of_its_volume_unless_that_is_held(commits, hold):
    commits.grant("host=a.test")
    commits.push("""
services:
  web: {image: "app:1", volumes: ["data:/data"], x-routes: ["a.test,port=80"]}
  seed: {image: "seed:1", volumes: ["data:/data"], profiles: [tools]}
volumes: {data: {}}
""")
    web = commits.state.service_named("s_web")
    [writer] = commits.running(web.id)
    add(commits, "seed")
    service = commits.state.service_named("s_seed")
    commits.submit(c.CreateOneOff(id=ID, service=service.id, hold=hold))
    for _ in range(3):
        commits.run_agents()
        commits.submit(c.AdvanceOneOff(id=ID, service=service.id, step="start"))
    commits.run_agents()
    task = commits.state.tasks[ID]
    assert (task.node_id, task.status.state) == (writer.node_id, TaskState.RUNNING)
    assert [one.id for one in commits.running(web.id)] == ([] if hold else [writer.id])
    assert commits.state.services[web.id].shared_volumes == ()
    commits.submit(c.AdvanceOneOff(id=ID, service=service.id, step="remove"))
    commits.settle()
    for command in cleanup.due(commits.now, commits.state, 0):
        commits.submit(command)
    commits.settle()
    assert [one.node_id for one in commits.running(web.id)] == [writer.node_id]


def test_a_commit_neither_removes_it_nor_records_it(shop):
    add(shop, "seed")
    shop.push(FILE.replace('web: {image: "app:1"', 'web: {image: "app:2"'))
    assert shop.state.service_named("s_seed")
    assert set(history.specs_of(shop.state, history.latest(shop.state, "s"))) == {"s_web"}


def test_it_is_removed_if_no_client_runs_it(shop):
    add(shop, "seed")
    service = shop.state.service_named("s_seed")
    assert list(cleanup.due(shop.now, shop.state, 0)) == []
    assert list(cleanup.due(shop.now + cleanup.LEASE, shop.state, 0)) == [c.RemoveService(service=service.id)]


def test_it_needs_the_stacks_grants(shop):
    assert "needs the grant privileged" in add(shop, "probe", "failed")
    assert shop.state.service_named("s_probe") is None
    shop.grant("privileged")
    add(shop, "probe")


@pytest.mark.parametrize(("key", "advice"), [("sead", 'did you mean "seed"'), ("web", "has been deployed")])
def test_only_a_service_that_is_missing_is_added(shop, key, advice):
    assert advice in add(shop, key, "failed")


WITH_DEPENDENCIES = """
services:
  web: {image: "app:1"}
  seed: {image: "app:1", profiles: [tools], depends_on: {mail: {condition: service_healthy}}}
  mail: {image: "mail:1", profiles: [tools], ports: ["8025:8025"], depends_on: [queue]}
  queue: {image: "queue:1", profiles: [tools]}
  other: {image: "other:1", profiles: [tools]}
"""


def test_it_is_held_until_its_missing_dependencies_are_ready(commits):
    commits.push(WITH_DEPENDENCIES)
    add(commits, "seed")
    assert {one.name for one in commits.state.services} == {"s_web", "s_seed", "s_mail", "s_queue"}
    seed = commits.state.service_named("s_seed")
    assert (seed.awaits_start, commits.state.service_named("s_mail").ports) == (True, ())
    assert list(cleanup.due(commits.now + cleanup.LEASE, commits.state, 0)) == []
    assert list(cleanup.due(commits.now + cleanup.HELD_LEASE, commits.state, 0))
    commits.settle()
    assert not commits.state.service_named("s_seed").held


def test_no_deps(commits):
    commits.push(WITH_DEPENDENCIES)
    add(commits, "seed", no_deps=True)
    assert {one.name: one.held for one in commits.state.services} == {"s_web": None, "s_seed": None}


def test_it_shares_the_volumes_of_a_deployed_service(commits):
    commits.push("""
services:
  db: {image: "db:1", volumes: ["data:/data", /scratch]}
  backup: {image: "backup:1", profiles: [tools], volumes_from: [db]}
volumes: {data: {}}
""")
    [writer] = commits.running(commits.state.service_named("s_db").id)
    add(commits, "backup")
    commits.submit(c.CreateOneOff(id=ID, service="s_backup"))
    task = commits.state.tasks[ID]
    ours, theirs = (task_volumes(commits.state, one, one.node_id).keys() for one in (task, writer))
    assert (task.node_id, ours, len(ours)) == (writer.node_id, theirs, 2)
