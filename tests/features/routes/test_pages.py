"""A route's pages, from a config or the project's files to the proxy's configuration."""

import json

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.features.stacks.plan.deploy import Bind, StackError
from swarmpy.model import commands as c
from swarmpy.model import messages
from swarmpy.model.bundles import Entry
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels import routes
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan.http_routes import pages
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.network import tables
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster
from tests.features.stacks.harness import StackHarness, node, service

LARGEST = bytes(range(256)) * (pages.MAX_PAGE_BYTES // 256)


def cluster(level=FEATURE_LEVEL):
    made = Cluster()
    made.put(Put(replace(made.state.cluster, feature_level=level)))
    return made


def deploy(stage, options, data=b"oops", name="web", kind="config", **fields):
    spec = json.dumps({"Name": name, **fields})
    stage.submit(c.CreateFile(kind=kind, id=name, spec=spec, data=data))
    reference = {f"{kind.title()}ID": name, f"{kind.title()}Name": name, "File": {"Name": "/oops"}}
    container = {"Image": "app:1", f"{kind.title()}s": [reference]}
    stage.deploy(name, f"{name}.test,port=80,{options}", 0, template={"ContainerSpec": container})


def served(stage):
    table = tables.build_table(stage.state, stage.state.ingress_network())
    table = msgspec.convert(messages.to_body(table), type(table))
    assert len(set(table.services)) == 1  # updates are computed with sets
    return [(one.error_page, one.maintenance_page) for one in proxy_config(table, None).backends]


@pytest.mark.parametrize(
    ("options", "shown"),
    [("error-page=oops", (LARGEST, LARGEST)), ("maintenance-page=/oops", (b"", LARGEST))],
    ids=["error", "maintenance"],
)
def test_a_config_reaches_the_proxy_although_no_task_runs(options, shown):
    stage = cluster()
    deploy(stage, options, LARGEST)
    assert served(stage) == [shown]


def test_a_page_follows_its_config_and_a_rollback():
    stage = cluster()
    deploy(stage, "error-page=oops")
    with pytest.raises(ClusterError, match="larger than 64 KiB"):
        stage.submit(c.ReviseFile(kind="config", id="web", new_id="2", data=LARGEST + b"."))
    stage.submit(c.ReviseFile(kind="config", id="web", new_id="2", data=b"sorry"))
    assert served(stage) == [(b"sorry", b"sorry")]
    web = stage.state.services["web"]
    stage.submit(c.UpdateService(service="web", version=web.version, spec=web.spec, rollback="previous"))
    assert served(stage) == [(b"oops", b"oops")]


@pytest.mark.parametrize(
    ("options", "fields"),
    [
        ("error-page=/other", {}),
        ("error-page=/oops", {"kind": "secret"}),
        ("error-page=/oops", {"Templating": {"Name": "golang"}}),
    ],
)
def test_a_page_that_is_missing_or_private_is_refused(options, fields):
    with pytest.raises(ClusterError, match="gets no such file"):
        deploy(cluster(), options, **fields)


def test_all_pages_together_have_a_limit(monkeypatch):
    monkeypatch.setattr(pages, "MAX_TOTAL_BYTES", 7)
    stage = cluster()
    deploy(stage, "error-page=oops")
    with pytest.raises(ClusterError, match="pages of all routes"):
        deploy(stage, "error-page=oops", name="other")


@pytest.mark.parametrize("path", ["", "/", "../x", "/a b", "/a\nb", "/a'b", "/$x", "//x"])
def test_a_page_has_a_plain_path(path):
    with pytest.raises(ValueError, match="path in the container"):
        routes.from_options([("host", "a.test"), ("error-page", path)])


def deploy_folder(page, entry):
    """The only node has the folder, which would otherwise stay a bind mount."""
    stage = StackHarness(node("m1"))
    stage.put(Put(replace(stage.state.cluster, feature_level=FEATURE_LEVEL)))
    stage.create_ingress()
    stage.sources = {"m1": {"/app/x": Source(kind="directory", digest="same")}}
    filler = Entry(path="video", data=bytes(6 << 20))  # so that the bundle has more than ten parts
    entries = (Entry(kind="directory"), filler, entry)
    mount = {"Type": "bind", "Source": "/app/x", "Target": "/srv", "ReadOnly": True}
    web = service("web", mounts=[mount], labels={routes.LABEL: f"a.test,port=80,error-page={page}"})
    stage.deploy(web, binds={"/app/x": Bind(project_path="x", has_content=True, entries=entries)})
    return stage


def test_a_page_in_a_folder_of_the_project_is_sent():
    assert served(deploy_folder("/srv/a.html", Entry(path="a.html", data=LARGEST))) == [(LARGEST, LARGEST)]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"data": LARGEST + b"."}, "larger than 64 KiB"),
        ({"data": b"x", "mode": 0o600}, "no such file"),
        ({"data": b"video", "kind": "link"}, "no such file"),
        ({"path": "b.html", "data": b"x"}, "no such file"),
    ],
    ids=["large", "private", "link", "missing"],
)
def test_an_unusable_page_in_a_folder_is_refused(fields, error):
    with pytest.raises(StackError, match=error):
        deploy_folder("/srv/a.html", Entry(**{"path": "a.html"} | fields))
