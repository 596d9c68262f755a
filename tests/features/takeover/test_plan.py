"""What a take-over keeps and refuses, given a node's description of the project."""

import dataclasses
import hashlib

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.takeover.plan import differences
from swarmpy.features.takeover.plan.order import stages
from swarmpy.features.takeover.plan.proposal import Project
from swarmpy.model.bundles import Entry
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.objects import OldContainer, OldProject, Volume, VolumeUser
from swarmpy.model.project_mounts import LABEL, ProjectMounts
from swarmpy.model.specs import ContainerSpec, Mount, service_view
from swarmpy.model.streams.takeovers import Details, Found, FoundMount, Neighbour
from swarmpy.plan import levels
from swarmpy.state.changes import Put
from tests.features.rules import ADMIT_STEP
from tests.features.stacks.harness import StackHarness, service

RUNS, NEWER = "sha256:" + "1" * 64, "sha256:" + "2" * 64
ANONYMOUS = "a" * 64
DATA = FoundMount(source="s_data", target="/data")
MOUNT = {"Type": "volume", "Source": "s_data", "Target": "/data"}
ROUTED = {ROUTES_LABEL: "shop.test,port=80,tls=internal"}


def found(*details, services=("web",), **fields):
    """Return a project with a container for each of `details`."""
    names = [*services, *services[-1:] * len(details)]
    containers = [
        OldContainer(id=str(n), name=f"s-{names[n]}-{n}", service=names[n]) for n in range(len(details))
    ]
    project = OldProject(
        name="s", directory="/srv/s", containers=(*containers,), networks={"s_default": "{}"}
    )
    return Found(project=project, details={str(n): one for n, one in enumerate(details)}, **fields)


@pytest.fixture
def h():
    h = StackHarness()
    h.put(Put(replace(h.state.cluster, feature_level=levels.FEATURE_LEVEL, volume_affinity="auto")))
    return h


def plan(h, description, *services, files=("compose.yaml",), built=()):
    """Return the stack, its steps and the take-over."""
    project = Project(h.state.nodes["node-w1"], description, files, built)
    project.check(h.state, "s")
    stack = project.adapted(h.state, stacks.Stack("s", services=services))
    return stack, *project.review(h.state, stack, h.steps(stack), ADMIT_STEP)


def refusal(*args, **options):
    with pytest.raises(stacks.StackError) as error:
        plan(*args, **options)
    return str(error.value)


def test_stages_follow_the_dependencies_and_survive_a_cycle():
    labels = {"web": "db:service_healthy:false,gone:service_started:false", "db": "", "proxy": "web:x:false"}
    assert stages(labels) == {"db": 0, "web": 1, "proxy": 2}
    assert stages({"a": "b:x:false", "b": "a:x:false", "c": ""}) == {"c": 0, "a": 1, "b": 1}


@pytest.mark.parametrize(
    ("old", "new", "differing"),
    [
        ({"A": "1", "PATH": "/bin"}, ["A=1"], ""),
        ({"A": "1", "PATH": "/bin"}, ["A=1", "PATH=/bin", "UNSET"], ""),
        ({"A": "{{x}}"}, ['A={{"{{"}}x}}'], ""),
        ({"A": "1"}, ["A=2"], "A"),
        ({"A": "1"}, [], "A"),
        ({"PATH": "/usr/bin"}, [], "PATH"),
        ({}, ["A="], "A"),
    ],
)
def test_variables_must_be_the_same_except_for_the_images_own(h, old, new, differing):
    arguments = (
        h,
        found(Details(env=old, image_env={"PATH": "/bin"})),
        service("s_web", container={"Env": new}),
    )
    if differing:
        assert f"{differing} would differ" in refusal(*arguments)
    else:
        assert plan(*arguments)[2].node_id == "node-w1"


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        ([DATA], [], "would have nothing"),
        ([replace(DATA, is_writable=False)], [], "would have nothing"),
        ([DATA], [MOUNT | {"VolumeOptions": {"Subpath": "a"}}], "another part of it"),
        ([replace(DATA, source=ANONYMOUS)], [MOUNT], f"external volume {ANONYMOUS}"),
        ([replace(DATA, source="/srv/s/data")], [MOUNT], "running this command in /srv/s"),
        ([], [MOUNT], "where container s-web-0 has no mount"),
    ],
)
def test_a_task_must_find_the_same_data(h, old, new, text):
    assert text in refusal(h, found(Details(mounts=(*old,))), service("s_web", mounts=new))


def test_each_replica_gets_its_own_anonymous_volume_and_a_socket_is_no_data(h):
    socket = FoundMount(source="/var/run/docker.sock", target="/var/run/docker.sock")
    first, second = (
        Details(number=n, mounts=(FoundMount(source=letter * 64, target="/state"), socket))
        for n, letter in ((1, "a"), (2, "b"))
    )
    takeover = plan(h, found(second, first), service("s_web", 2))[2]
    assert [(one.name[0], one.slot) for one in takeover.volumes] == [("a", 1), ("b", 2)]
    assert takeover.data == ("a" * 64, "b" * 64)
    assert "too few replicas" in refusal(h, found(first, second), service("s_web"))


def test_another_nodes_copy_is_never_taken_for_the_projects(h):
    h.put(Put(Volume(id="v", name="s_data", node_id="node-w2", users=(VolumeUser("s_web", 1),))))
    assert "has data on node w2" in refusal(
        h, found(Details(mounts=(DATA,))), service("s_web", mounts=[MOUNT])
    )


def test_an_unchanged_image_keeps_the_digest_that_runs(h):
    def image(wanted, details=Details(image="app:1", digest=RUNS), **options):  # noqa: B008  it is frozen
        stack = plan(h, found(details), service("s_web", container={"Image": wanted}), **options)[0]
        return service_view(stack.services[0][0]).task_template.container.image

    assert image(f"app:1@{NEWER}") == f"app:1@{RUNS}"
    assert image(f"app:2@{NEWER}") == f"app:2@{NEWER}"
    assert image("app:1", built=["app:1"]) == "app:1"
    assert image("app:1", Details(image="app:1")) == "app:1"
    with pytest.raises(stacks.StackError, match="whose digest is unknown"):
        image("app:1", Details(image="app:1", has_current_image=False))


def test_every_file_that_compose_read_is_needed(h):
    description = found(Details(compose_files=("compose.yaml", "prod.yaml")))
    assert "-c compose.yaml -c prod.yaml" in refusal(h, description, service("s_web"))
    assert plan(h, description, service("s_web"), files=("compose.yaml", "prod.yaml"))[2].id == "s"


def test_no_other_project_is_touched(h):
    proxy = Neighbour(name="traefik", project="edge", ports=(80, 443))
    beside = found(Details(), neighbours=(proxy,))
    assert "project edge holds port 80 and 443" in refusal(h, beside, service("s_web", labels=ROUTED))
    assert plan(h, beside, service("s_web"))[2].id == "s"
    behind = found(Details(), neighbours=(replace(proxy, networks=("public",)),))
    assert "touches no other project" in refusal(h, behind, service("s_web"))
    guest = found(Details(), neighbours=(Neighbour(name="backup", networks=("s_default",)),))
    assert "docker network disconnect s_default backup" in refusal(h, guest, service("s_web"))


def test_routes_replace_the_projects_own_proxy_and_the_plan_names_what_closes(h):
    proxy = Details(ports=((80, "tcp"), (8080, "tcp")))
    description = found(Details(), proxy, services=("web", "proxy"))
    assert "has no service proxy" in refusal(h, description, service("s_web"))
    steps = plan(h, description, service("s_web", labels=ROUTED))[1]
    assert [step.name for step in steps if step.kind == "port"] == ["8080/tcp"]


def test_a_database_outside_the_mounts_is_not_left_behind(h):
    text = refusal(h, found(Details(databases=("/app/db.sqlite3",))), service("s_web"))
    assert "swarmpy set s_web scratch=/app" in text


def test_a_followed_stack_binds_the_folders_and_sends_no_copy_over_written_files():
    mounts = (
        FoundMount(source="/srv/s/data", target="/data"),
        FoundMount(source="/srv/s/www", target="/www"),
    )
    label = ProjectMounts(folders={"s_path.data": (), "s_path.data.db": ()}, bundles={"/www": "www"})
    volumes = (("s_path.data", "/data"), ("s_path.data.db", "/data/db"))
    new = ContainerSpec(
        mounts=tuple(Mount(type="volume", source=name, target=target) for name, target in volumes),
        labels={LABEL: label.encode()},
    )
    committed = {"index.html": hashlib.sha256(b"hello").hexdigest()}
    description = found(Details(mounts=mounts), contents={"/srv/s/www": committed})
    pair = differences.Pair(description, description.project.containers[0], new)
    binds = {
        "/checkout/www": stacks.Bind(project_path="www", entries=(Entry(path="index.html", data=b"hello"),))
    }
    assert differences.folders(pair) == {"s_path.data": "/srv/s/data", "s_path.data.db": "/srv/s/data/db"}
    assert not list(differences.mounts(pair, binds))
    for contents, text in (
        ({"/srv/s/www": committed | {"a.jpg": "0"}}, "/srv/s/www/a.jpg"),
        ({}, "what /srv/s/www"),
    ):
        written = dataclasses.replace(pair, found=replace(description, contents=contents))
        [message] = differences.mounts(written, binds)
        assert f"without {text}" in message
