"""A followed project that mounts its SQLite database as one file."""

import pytest

from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.model import project_mounts
from swarmpy.model.project_mounts import Database
from tests.features.git.commits import commits
from tests.features.git.path_harness import stack, warnings

__all__ = ["commits", "stack"]

SQLITE = "SQLite format 3\0rows"
OWN = Database("s_file.app--2edb", "app.db")
MOUNT = "./app.db:/database.db"


def links(stack, name):
    return project_mounts.from_labels(stack.container(name).labels).databases


@pytest.mark.parametrize("files", [{}, {"app.db": ""}, {"app.db": SQLITE}])
def test_a_database_is_a_link_to_a_volume_for_good(stack, files):
    assert not warnings(stack.commit(files, db=[MOUNT]))
    assert (links(stack, "db"), stack.mounts("db")) == ({"/database.db": OWN}, {OWN.mount_target: OWN.volume})
    seeds = [file.path for file in stack.container("db").files]
    assert seeds == ([OWN.seed_target] if files.get("app.db") else [])
    steps = stack.commit(files | {"README": "x"}, db=[MOUNT])
    assert ({step.action for step in steps}, warnings(steps)) == ({"keep"}, "")
    assert "tasks do not get the newly committed" in warnings(stack.commit({"app.db": "other"}, db=[MOUNT]))
    stack.commit(db=["./app.db:/elsewhere:ro"])
    assert links(stack, "db") == {"/elsewhere": OWN}


def test_the_content_counts_whatever_the_name_and_size(stack):
    stack.commit({"state": SQLITE + "x" * 2**21}, db=["./state:/state"])
    assert stack.files("db", links(stack, "db")["/state"].seed_target)[""].startswith(SQLITE)


@pytest.mark.parametrize(
    ("files", "mount"),
    [
        ({"app.db": "text"}, MOUNT),
        ({"app.db": SQLITE}, f"{MOUNT}:ro"),
        ({"nginx.conf": ""}, "./nginx.conf:/nginx.conf"),
        ({"app.db/.gitkeep": ""}, MOUNT),
        ({}, {"type": "bind", "source": "./app.db", "target": "/a.db", "bind": {"create_host_path": True}}),
    ],
)
def test_other_files_and_folders_are_no_databases(stack, files, mount):
    stack.commit(files, db=[mount])
    assert not links(stack, "db")


@pytest.mark.parametrize(
    "mounts", [["./mongo.db:/data/db"], [{"type": "tmpfs", "target": "/run"}, "./app.db:/run/app.db"]]
)
def test_a_missing_file_that_cannot_be_linked_is_refused(stack, mounts):
    with pytest.raises(StackError, match="not in the commit"):
        stack.commit(db=mounts)


def test_a_kept_database_gets_no_target_that_would_hide_its_link(stack):
    stack.commit(db=[MOUNT])
    with pytest.raises(StackError, match="/run is no writable local volume"):
        stack.commit(db=[{"type": "tmpfs", "target": "/run"}, "./app.db:/run/app.db"])


def test_other_services_share_the_file_also_through_a_committed_folder(stack):
    mount = "./db/app.db:/app.db"
    stack.commit({"db/app.db": SQLITE}, db=[mount], reader=[f"{mount}:ro"], backup=["./db:/all:ro"])
    assert links(stack, "reader") == links(stack, "db")
    assert links(stack, "backup") == {"/all/app.db": links(stack, "db")["/app.db"]}
    assert [mount.read_only for mount in stack.container("reader").mounts] == [True]
    assert stack.nodes_of("s_db") == stack.nodes_of("s_reader") == stack.nodes_of("s_backup")


def test_a_file_in_a_folders_volume_stays_there(stack):
    mounts = {"db": ["./data/app.db:/app.db"], "both": ["./data:/data", "./data/app.db:/data/app.db"]}
    for files in ({}, {"data/app.db": SQLITE}):
        stack.commit(files, **mounts)
        assert (links(stack, "db"), links(stack, "both")) == (
            {"/app.db": Database("s_path.data", "app.db")},
            {},
        )
        assert {*stack.mounts("db").values(), *stack.mounts("both").values()} == {"s_path.data"}


def test_a_file_on_a_node_is_imported_first(stack):
    stack.by_hand(source="/srv/old.db", target="/database.db")
    with pytest.raises(StackError, match=rf"cp -p /srv/old.db import/app.db.*--node w1 {OWN.volume} "):
        stack.commit(db=[MOUNT])
    stack.import_volume(OWN.volume)
    stack.by_hand(replicas=0, source="/srv/old.db", target="/database.db")
    stack.commit(db=[MOUNT])
    assert stack.nodes_of("s_db") == ["w1"]


def deploy_before_upgrade(commits, *services):
    """Deploy as releases before 0.8.0 did, which made no file a database."""
    commits.grant("host=shop.test")
    (commits.folder / "app.db").write_text(SQLITE)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("swarmpy.features.git.plan.paths._Paths._becomes_database", lambda *_: False)
        assert "is read-only" in commits.push("\n  ".join(("services:", *services)))


@pytest.mark.parametrize(
    ("keys", "is_kept"),
    [
        ("", True),
        ("deploy: {update_config: {order: start-first}}", True),
        ('x-routes: ["shop.test,port=80"]', True),
        ('x-routes: ["shop.test,port=80"], x-canary: "10%"', False),
        ("deploy: {replicas: 2}", False),
        ("deploy: {mode: global}", False),
        ("read_only: true", False),
    ],
)
def test_a_file_that_was_read_only_before_the_upgrade_still_deploys(commits, keys, is_kept):
    deploy_before_upgrade(commits, f'db: {{image: app, volumes: ["{MOUNT}"], {keys}}}')
    assert ("is a database" in commits.push()) == is_kept
    commits.roll_back(1)
    assert commits.releases[-1].state == "succeeded"


def test_services_that_read_one_file_share_a_database_only_once_it_is_not_committed(commits):
    deploy_before_upgrade(
        commits, *(f'{name}: {{image: {name}, volumes: ["{MOUNT}"]}}' for name in ("web", "cron"))
    )
    assert "is up to date" in commits.push()
    (commits.folder / "app.db").write_text(f"{SQLITE}, and more")
    assert "is a database" not in commits.push()
    (commits.folder / "app.db").unlink()
    assert "is a database" in commits.push()


@pytest.mark.parametrize("before", [MOUNT, "./data:/data"])
@pytest.mark.parametrize("after", ["./new.db:/new.db", "./new:/new"])
def test_a_rollback_to_another_source_and_target_is_accepted(commits, before, after):
    for mounts in ([before], [], [after]):
        commits.push(f"services:\n  db: {{image: app, volumes: {mounts}}}")
    commits.roll_back(1)
    assert commits.releases[-1].state == "succeeded"
