"""`volumes_from`, from the file to the running tasks."""

import json
import re

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy
from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import User
from swarmpy.model.streams.bind_sources import Source
from swarmpy.state.changes import Put
from tests.features.stacks.harness import FileHarness

DEPLOYER = User(id="ci", name="ci", role="deployer", stacks=("s",))
ON_W2 = {"deploy": {"placement": {"constraints": ["node.hostname==w2"]}}}
ON_W1 = {"deploy": {"placement": {"constraints": ["node.hostname==w1"]}}}
DB = {"image": "db:1", "volumes": ["data:/data"]}
KINDS = [DB, {"image": "db:2"}, {"volumes": ["/anonymous"]}]
NAME = "a" * 64


class Stage(FileHarness):
    """The image db:2 declares a volume at /declared."""

    def report(self, task, state, err=""):
        if state == TaskState.RUNNING and task.view.container.image == "db:2":
            task = self.state.tasks[task.id]
            if all(mount.target != "/declared" for mount in task.view.container.mounts):
                self.put(
                    Put(replace(task, status=replace(task.status, reusable_volumes=(("/declared", NAME),))))
                )
        return super().report(task, state, err)

    def task(self, key="backup"):
        (task,) = self.running(self.state.service_named(f"s_{key}").id)
        return task

    def mounts(self, key="backup"):
        mounts = self.task(key).view.container.mounts
        return {mount.target: mount.source + (":ro" if mount.read_only else "") for mount in mounts}


@pytest.fixture
def h(tmp_path):
    return Stage(tmp_path)


@pytest.mark.parametrize(
    ("entry", "suffix"), [("db", ""), ("db:rw", ""), ("db:ro", ":ro"), ("container:pg:ro", ":ro")]
)
def test_it_gets_every_kind_of_mount_and_runs_where_they_are(h, entry, suffix):
    h.sources = {"w2": {"/srv/db": Source(kind="directory")}}
    volumes = ["data:/data", "/srv/db:/bound", "/anonymous"]
    db = {"image": "db:2", "volumes": volumes, "tmpfs": "/tmp", "container_name": "pg"}
    services = {"db": db, "backup": {"volumes_from": [entry]}}
    assert not re.search("volumes.from", h.up(**services))
    anonymous = h.mounts("db")["/anonymous"].replace("{{.Task.Slot}}", "1")
    sources = {"/data": "s_data", "/bound": "/srv/db", "/anonymous": anonymous, "/declared": NAME}
    assert h.mounts() == {target: source + suffix for target, source in sources.items()}
    assert (h.nodes_of("s_db"), h.nodes_of("s_backup")) == (["w2"], ["w2"])
    assert len(h.tasks(h.task().service_id)) == 1, "no task ran without the mounts"
    h.up(**services)
    assert not any(step.command for step in h.last)


@pytest.mark.parametrize("entry", ["db", "db:ro"])
@pytest.mark.parametrize("db", KINDS)
def test_it_waits_for_the_node_that_has_the_volume(h, db, entry):
    h.up(db=db | ON_W2, backup={"volumes_from": [entry]})
    assert h.nodes_of("s_backup") == ["w2"]
    h.set_node("w2", state=NodeState.DOWN)
    h.settle()
    assert h.nodes_of("s_backup") == []


def test_both_keep_the_images_volume_through_an_update(h):
    backup = {"volumes_from": ["db"]}
    h.up(db={"image": "db:2"}, backup=backup)
    h.up(db={"image": "db:2", "command": "new"}, backup=backup)
    assert h.mounts() == h.mounts("db") == {"/declared": NAME}
    first = h.task().id
    h.up(db={"image": "db:2", "command": "new"}, backup=backup | {"deploy": {"labels": {"a": "b"}}})
    assert h.task().id == first


def test_a_task_is_replaced_when_the_other_image_gains_a_volume(h):
    h.up(db=ON_W2, backup={"volumes_from": ["db"]})
    assert h.mounts() == {}
    h.up(db=ON_W2 | {"image": "db:2"}, backup={"volumes_from": ["db"]})
    assert (h.mounts(), h.nodes_of("s_backup")) == ({"/declared": NAME}, ["w2"])
    assert len(h.tasks(h.task().service_id)) == 2


def test_own_mounts_win_then_later_entries_and_read_only_is_passed_on(h):
    h.up(
        db={"volumes": ["data:/a", "data:/b", "data:/c"]},
        middle={"volumes_from": ["db:ro", "backup"]},
        last={"volumes": ["other:/b"]},
        backup={"volumes_from": ["middle", "last"], "volumes": ["other:/c/"]},
    )
    assert h.mounts() == {"/a": "s_data:ro", "/b": "s_other", "/c/": "s_other"}


def test_what_cannot_be_shared_is_named(h):
    warnings = h.up(db={"deploy": {"replicas": 2}}, backup={"volumes_from": ["db"]})
    assert "image volumes of s_db is skipped: each task of that service has its own" in warnings


@pytest.mark.parametrize("entry", ["bd", "container:outside"])
def test_an_unknown_source_refuses_only_a_new_service(h, entry):
    with pytest.raises(deploy.StackError, match="the file deploys no such service"):
        h.up(db=DB, backup={"volumes_from": [entry]})
    h.up(db=DB, backup={})
    assert "is skipped: the file deploys no such service" in h.up(db=DB, backup={"volumes_from": [entry]})


def test_a_deployed_service_that_cannot_reach_the_mounts_is_not_refused(h):
    h.sources = {"w1": {"/srv/db": Source(kind="directory")}}
    db = {"volumes": ["/srv/db:/data"]}
    h.up(db=db, backup=ON_W2)
    assert "it does not get /data from `volumes_from`" in h.up(
        db=db, backup=ON_W2 | {"volumes_from": ["db:ro"]}
    )


@pytest.mark.parametrize("db", KINDS)
def test_a_constraint_does_not_start_it_on_an_empty_volume(h, db):
    h.up(db=db | ON_W2, backup=ON_W1 | {"volumes_from": ["db"]})
    [task] = h.tasks(h.state.service_named("s_backup").id)
    assert (task.status.state, "node w2" in task.status.err) == (TaskState.PENDING, True)


@pytest.mark.parametrize("db", KINDS)
@pytest.mark.parametrize("backup", [ON_W1, {"volumes": ["other:/out"]}])
def test_a_deployed_service_that_is_tied_to_another_node_keeps_running(h, db, backup):
    h.up(db=db | ON_W2, backup=backup | ON_W1)
    h.up(db=db | ON_W2, backup=backup)
    before = h.task().id
    assert "node w2" in h.up(db=db | ON_W2, backup=backup | {"volumes_from": ["db"]})
    assert h.task().id == before


def test_a_deployer_shares_its_own_volumes_without_a_grant(h):
    h.up(DEPLOYER, db=DB | {"image": "db:2"}, backup={"volumes_from": ["db"]})
    assert h.mounts() == {"/data": "s_data", "/declared": NAME}


def test_a_deployer_gets_nothing_that_an_admin_gave_to_another_service(h):
    h.sources = {"w1": {"/srv/db": Source(kind="directory")}}
    db = {"image": "db:2", "volumes": ["/srv/db:/data"]}
    h.up(db=db, backup={})
    with pytest.raises(deploy.StackError, match="needs the grant bind=/srv/db"):
        h.up(DEPLOYER, db=db, backup={}, new={"volumes_from": ["db"]})
    warnings = h.up(DEPLOYER, db=db, backup={"volumes_from": ["db"]})
    assert (warnings.count("needs the grant bind=/srv/db"), h.mounts()) == (2, {})


def test_the_label_reaches_no_other_stack(h):
    labels = {"com.docker.stack.namespace": "t"}
    spec = {"Name": "t_db", "Labels": labels, "TaskTemplate": {"ContainerSpec": {"Image": "db:2"}}}
    h.submit(c.CreateService(id="theirs", spec=json.dumps(spec)))
    h.settle()
    backup = {"labels": {"io.swarmpy.volumes-from": "t_db"}}
    with pytest.raises(deploy.StackError, match=r"label=io\.swarmpy\.volumes-from"):
        h.up(DEPLOYER, backup=backup)
    h.up(backup=backup)
    assert h.mounts() == {}


@pytest.mark.parametrize("is_job", [False, True])
def test_a_running_borrower_is_replaced_with_its_lender(h, is_job):
    backup = {"volumes_from": ["db"], "deploy": {"mode": "replicated-job" if is_job else "replicated"}}
    h.up(db=DB, backup=backup)
    first = h.task().id
    h.up(db=DB | {"deploy": {"labels": {"a": "b"}}}, backup=backup)
    assert h.task().id == first
    h.up(db=DB | {"environment": {"A": "b"}}, backup=backup)
    assert (h.task().id == first) == is_job
    assert h.task().view.force_update == (0 if is_job else 1)


def test_a_new_borrower_waits_until_its_lender_runs_whatever_its_condition(h, monkeypatch):
    backup = {"volumes_from": ["db"], "depends_on": {"db": {"condition": "service_started"}}}
    with monkeypatch.context() as patch:
        patch.setattr(h, "settle", h.plan)
        h.up(db=ON_W2 | {"image": "db:2"}, backup=backup)
    [lender] = h.tasks(h.state.service_named("s_db").id)
    h.report(lender, TaskState.STARTING)
    h.plan()
    assert h.state.service_named("s_backup").held
    h.settle()
    assert h.mounts() == {"/declared": NAME}
    assert len(h.tasks(h.task().service_id)) == 1
