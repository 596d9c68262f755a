"""What the relative bind sources of a commit become, from the Compose file to the stored specs."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.git.plan.shared_paths import shared_path_risks
from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.model import commands as c
from swarmpy.model import project_mounts
from swarmpy.model.labels.volumes import LEAVE_LABEL
from swarmpy.model.objects import StackGrants
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan.levels import PREVIOUS_LEVEL
from swarmpy.plan.problem_types import Facts
from swarmpy.state.changes import Put
from tests.features.git.path_harness import DATA, USER, stack, warnings
from tests.features.stacks.harness import service

__all__ = ["stack"]


def test_a_folder_without_files_is_a_volume_for_good(stack):
    stack.commit({"data/a/b/.gitkeep": "", "data/.gitignore": "*"}, db=["./data:/data", "./new:/new"])
    assert stack.mounts("db") == {"/data": "s_path.data", "/new": "s_path.new"}
    assert project_mounts.from_labels(stack.container("db").labels).folders["s_path.data"] == ("a", "a/b")
    stack.submit(c.RemoveService(service=stack.state.service_named("s_db").id))
    stack.settle()
    assert "./data stays a volume" in warnings(stack.commit({"data/seed": "x"}, db=["./data:/data"]))
    assert stack.mounts("db") == {"/data": "s_path.data"}


UPLOADS = {".gitignore": "uploads/*\n!uploads/.htaccess", "uploads/.htaccess": "deny"}
COMMITTED = project_mounts.committed_target("s_path.uploads")
WRITER = {"web": ["./uploads:/uploads"]}


def test_a_folder_that_git_ignores_is_a_volume_whose_files_follow_each_commit(stack):
    mounts = WRITER | {"front": ["./uploads:/srv:ro"]}
    assert warnings(stack.commit(UPLOADS, **mounts)) == ""
    assert stack.mounts("web")["/uploads"] == stack.mounts("front")["/srv"] == "s_path.uploads"
    assert stack.files("web", COMMITTED) == stack.files("front", COMMITTED) == {".htaccess": "deny"}
    assert {step.action for step in stack.commit(UPLOADS | {"other": "x"}, **mounts)} == {"keep"}
    assert warnings(stack.commit(UPLOADS | {"uploads/.htaccess": "allow"}, **mounts)) == ""
    assert stack.files("web", COMMITTED) == {".htaccess": "allow"}


@pytest.mark.parametrize(
    "files",
    [
        {".gitignore": "/uploads", "uploads/a/logo.png": "x"},
        {".gitignore": "*\n!*/\n!settings.yml", "uploads/settings.yml": "x"},
        {"uploads/.gitignore": "*\n!.gitignore\n!README", "uploads/README": "x", ":(odd) é/a": "x"},
        {"uploads/index.html": "\n", "uploads/a/.keep": ""},
    ],
)
def test_other_folders_for_data(stack, files):
    stack.commit(files, **WRITER)
    assert stack.mounts("web") == {"/uploads": "s_path.uploads"}
    assert stack.files("web", COMMITTED)


@pytest.mark.parametrize(
    ("files", "mount"),
    [
        ({".gitignore": "a", "a/README": "x"}, "./a:/a:ro"),
        ({".gitignore": "other", "a/README": "x"}, "./a:/a"),
        ({".gitignore": "*.png", "a/logo.png": "x"}, "./a:/a"),
        ({".gitignore": "*\n!*/\n!*.py", "a/app.py": "x"}, "./a:/a"),
        ({".gitignore": "a/*\n!a/code", "a/code/app.py": "x"}, "./a:/a"),
        ({".gitignore": "*", "app.py": "x"}, ".:/a"),
        ({"a/link": "-> b", "a/b": ""}, "./a:/a"),
        ({"README": ""}, "./README:/a"),
    ],
)
def test_anything_else_is_still_sent(stack, files, mount):
    stack.commit(files, web=[mount])
    assert stack.files("web", "/a")


def test_a_database_folder_with_only_a_marker_starts_empty(stack):
    stack.commit({"data/.gitignore": "*"}, web=["./data:/var/lib/postgresql/data"])
    assert not stack.container("web").secrets


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_folder_that_was_sent_becomes_a_volume_unless_replicas_read_it(stack, replicas):
    assert "have git ignore" in warnings(stack.commit({"uploads/.htaccess": "deny"}, **WRITER))
    web = stack.state.service_named("s_web")
    spec = json.loads(web.spec) | {"Mode": {"Replicated": {"Replicas": replicas}}}
    stack.submit(c.UpdateService(service=web.id, version=web.version, spec=json.dumps(spec)))
    stack.commit(UPLOADS, **WRITER)
    assert bool(stack.mounts("web")) == (replicas == 1)


def test_no_older_node_gets_the_volume_without_its_files(stack):
    stack.put(Put(replace(stack.state.cluster, feature_level=PREVIOUS_LEVEL)))
    stack.commit(UPLOADS, **WRITER)
    assert stack.files("web", "/uploads")


@pytest.mark.parametrize("ignored", ["", "uploads/*"])
def test_a_volume_whose_spec_has_its_files_stays_as_it_is(stack, ignored):
    stack.commit(**WRITER)
    web = stack.state.service_named("s_web")
    spec = json.loads(web.spec)
    label = project_mounts.from_labels(stack.container("web").labels)
    label = replace(label, placeholders={"s_path.uploads": {"README": b"x"}})
    spec["TaskTemplate"]["ContainerSpec"]["Labels"][project_mounts.LABEL] = label.encode()
    stack.submit(c.UpdateService(service=web.id, version=web.version, spec=json.dumps(spec)))
    stack.settle()
    steps = stack.commit({".gitignore": ignored, "uploads/README": "x"}, **WRITER)
    assert ({step.action for step in steps}, warnings(steps)) == ({"keep"}, "")


def test_committed_files_are_delivered_and_only_a_change_restarts(stack):
    files = {"site/a": "one", "site/link": "-> a", "empty": "", "small": "x", "large": "x" * 2**21}
    mounts = ["./site:/site", "./site:/again/", "./empty:/empty:ro", "./small:/small:ro", "./large:/large:ro"]
    steps = stack.commit(files, web=mounts, other=["./site:/site"])
    assert warnings(steps).count("is read-only") == 1
    assert stack.mounts("web") == {}
    assert stack.files("web", "/again") == stack.files("other", "/site") == {"a": "one", "link": "a"}
    assert (stack.files("web", "/empty"), stack.files("web", "/large")) == ({"": ""}, {"": files["large"]})
    steps = stack.commit(files | {"README": "x"}, web=mounts, other=["./site:/site"])
    assert ({step.action for step in steps}, warnings(steps)) == ({"keep"}, "")
    steps = stack.commit(files | {"site/a": "two"}, web=mounts, other=["./site:/site"])
    assert [step.kind for step in steps if step.command] == ["secret", "service", "service"]


def test_an_empty_folder_that_nothing_writes_gets_its_later_files(stack):
    stack.commit({"initdb/.gitkeep": ""}, db=["./initdb:/init:ro"])
    stack.commit({"initdb/1.sql": "x"}, db=["./initdb:/init:ro"])
    assert stack.files("db", "/init") == {"1.sql": "x"}


def test_a_path_may_leave_the_folder_of_the_compose_file(stack):
    stack.commit({"site/a": "x"}, compose_file="deploy/c.yaml", web=["../site:/site", "./data:/data"])
    assert (stack.files("web", "/site"), stack.mounts("web")) == ({"a": "x"}, {"/data": "s_path.deploy.data"})


def test_nested_sources_are_one_tree_except_in_a_mount_of_the_whole_project(stack):
    others = {"backup": ["./data:/all:ro"], "web": [".:/app", "/app/node_modules"]}
    stack.commit(db=["./data/db:/db"], **others)
    tree = {"/all": "s_path.data", "/all/db": "s_path.data.db"}
    assert (stack.mounts("backup"), stack.mounts("web")) == (tree, {"/app/node_modules": ""})
    assert all(mount.read_only for mount in stack.container("backup").mounts)
    assert stack.nodes_of("s_backup") == stack.nodes_of("s_db") != []
    stack.commit(**others)
    assert stack.mounts("backup") == tree


def test_a_folder_of_a_volume_becomes_its_own_only_with_its_data(stack):
    stack.commit(web=["./data:/data"])
    with pytest.raises(StackError, match=r"hide what volume s_path\.data has there"):
        stack.commit(web=["./data:/data"], db=["./data/db:/db"])
    stack.import_volume("s_path.data.db", *stack.nodes_of("s_web"))
    stack.commit(web=["./data:/data"], db=["./data/db:/db"])
    assert stack.mounts("web")["/data/db"] == stack.mounts("db")["/db"]


@pytest.mark.parametrize(
    ("mount", "message"),
    [
        ("./nginx.conf:/x", "commit the file"),
        ("./Caddyfile:/x", "commit the file"),
        ("./typo:/x:ro", "no service writes"),
        ("../beside:/x", "outside the repository"),
        ("~/data:/x", "outside the repository"),
        ("${PWD}/data:/x", r"write \. in its place"),
        ("./link:/x", "outside the repository"),
        ("./{{.Task.Slot}}:/x", "template"),
        ("./large:/x", "limited to 12 MiB"),
        ("./lfs:/x", "Git LFS"),
        ("./site:/", "no absolute path below /"),
        ({"type": "bind", "source": "./x", "target": "/x", "bind": {"create_host_path": False}}, "gitkeep"),
    ],
)
def test_errors_advise_no_grant(stack, mount, message):
    pointer = "version https://git-lfs.github.com/spec/v1\noid sha256:"
    files = {"link": "-> ../beside", "large/a": "x" * (13 << 20), "lfs/a": pointer, "site/a": "x"}
    with pytest.raises(StackError, match=message) as raised:
        stack.commit(files, web=[mount])
    assert "grant add" not in str(raised.value)


def test_an_absolute_path_still_needs_its_grant(stack):
    with pytest.raises(StackError, match=r"(?s)commit the file.*grant add s bind=/srv/data$"):
        stack.commit(web=["/srv/data:/data", "./a.conf:/a.conf"])


def test_a_granted_path_keeps_its_data_where_it_is(stack):
    path = f"{stack.folder}/data"
    stack.put(Put(StackGrants(id="s", grants=(f"bind={path}",))))
    stack.sources = {"w2": {path: DATA}}
    stack.commit(db=["./data:/data"])
    assert (stack.mounts("db"), stack.nodes_of("s_db")) == ({"/data": path}, ["w2"])
    assert project_mounts.LABEL not in stack.container("db").labels
    stack.put(Put(StackGrants(id="s", grants=())))
    with pytest.raises(StackError, match=r"volume import --node w2 s_path\.data "):
        stack.commit(db=["./data:/data"])


def test_a_return_to_a_granted_path_does_not_advise_the_grant(stack):
    mount = {"Type": "bind", "Source": "/checkout/data", "Target": "/data"}
    with pytest.raises(StackError, match="would share the directory") as raised:
        stack.deploy(service("s_db", mounts=[mount]), user=USER, exact_files=True)
    assert "grant add" not in str(raised.value)


def test_doctor_reports_a_path_that_two_stacks_are_granted(stack):
    granted = {
        "live": "bind=/checkout/data",
        "staging": "bind-ro=/checkout/data/db",
        "blog": "bind=/checkout/d",
    }
    stack.put(*(Put(StackGrants(id=name, grants=(text, "bind=/srv"))) for name, text in granted.items()))
    risks = list(shared_path_risks(Facts(0, 0, stack.state, None, frozenset(), {})))
    assert [risk.stack for risk in risks] == ["live", "staging"]
    assert "'swarmpy grant rm live bind=/checkout/data'" in risks[0].fix


@pytest.mark.parametrize("mounts", [{"db": ["./data:/data"]}, {"renamed": ["./data:/other"]}])
def test_data_on_a_node_is_replaced_only_once_it_is_stopped_and_imported(stack, mounts):
    stack.by_hand()
    with pytest.raises(StackError, match="/srv/app/data on node w1"):
        stack.commit(**mounts)
    stack.import_volume("s_path.data")
    with pytest.raises(StackError, match="scale s_db=0"):
        stack.commit(**mounts)
    stack.by_hand(replicas=0)
    stack.commit(**mounts)
    assert stack.nodes_of(f"s_{min(mounts)}") == ["w1"]


def test_a_volume_around_a_written_file_is_refused(stack):
    stack.by_hand(source="/srv/app/db.sqlite", target="/data/db.sqlite")
    with pytest.raises(StackError, match=r"written to /srv/app/db\.sqlite"):
        stack.commit(db=["./data:/data"])


def test_an_empty_directory_is_replaced_at_once(stack):
    stack.sources = {"w1": {"/srv/app/data": Source(kind="directory", empty=True)}}
    stack.by_hand()
    stack.commit(db=["./data:/data"])
    assert stack.mounts("db") == {"/data": "s_path.data"}


def test_committed_files_replace_a_written_directory_only_if_confirmed(stack):
    stack.by_hand()
    with pytest.raises(StackError, match=f"{LEAVE_LABEL}=/srv/app/data"):
        stack.commit({"data/a": "x"}, db=["./data:/data"])
    stack.by_hand(labels={LEAVE_LABEL: "/srv/app/data"})
    stack.commit({"data/a": "x"}, db=["./data:/data"])
    assert stack.files("db", "/data") == {"a": "x"}


@pytest.mark.parametrize("source", ["./renamed", "./site"])
def test_a_volume_with_data_is_not_replaced(stack, source):
    stack.commit(db=["./data:/data"])
    with pytest.raises(StackError, match=r"has its data at /data in volume s_path\.data"):
        stack.commit({"site/a": "x"}, db=[f"{source}:/data"])


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("./data:/data", "./new:/new"),
        ("./a.db:/a.db", "./b.db:/a.db"),
        ("./a.db:/data/a.db", "./data:/data"),
        ("/data", "./new:/new"),
        ("./data:/data", "/new"),
    ],
)
def test_a_new_source_and_target_are_refused_like_a_new_source(stack, before, after):
    stack.commit(db=[before])
    with pytest.raises(StackError, match=r"has its data at \S+ in volume \S+ and would get volume \S+ at /"):
        stack.commit(db=[after])
    assert {step.action for step in stack.commit(db=[before])} == {"keep"}


@pytest.mark.parametrize("after", [[], ["./new:/new:ro"], ["./data:/moved", "./new:/new"]])
def test_a_mount_may_go_or_move_if_no_other_takes_its_place(stack, after):
    stack.commit(db=["./data:/data"])
    stack.commit({"new/.gitkeep": ""}, db=after)
    assert "/data" not in stack.mounts("db")


def test_the_revert_of_a_new_source_and_target_is_accepted(stack):
    stack.commit(db=["./data:/data"])
    stack.commit(db=[])
    stack.commit(db=["./new:/new"])
    for task in stack.state.tasks:  # the image declares the new target, as PostgreSQL 18 does
        stack.put(Put(replace(task, status=replace(task.status, covered_volumes=("/new",)))))
    assert "no longer have volume s_path.new" in warnings(stack.commit(db=["./data:/data"]))
    assert stack.mounts("db") == {"/data": "s_path.data"}


def test_data_on_a_node_is_not_left_for_a_new_source_and_target(stack):
    stack.by_hand()
    with pytest.raises(StackError, match=r"/srv/app/data on node w1, and would get the volume s_path\.new"):
        stack.commit(db=["./new:/new"])
