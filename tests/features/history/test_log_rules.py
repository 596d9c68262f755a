"""The history's setting, rights and times, and the merge of a search."""

import json
import time
from datetime import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.cli.parser.times import parse_range
from swarmpy.features.history.plan import settings
from swarmpy.features.history.plan.log_lines import Overlap
from swarmpy.features.history.plan.log_retention import evictions, is_own
from swarmpy.features.history.plan.rights import Rights
from swarmpy.features.history.streams.log_search import merged
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.history import CLUSTER_LABEL
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import HistoryPurge, Service, Task, User
from swarmpy.model.streams.kept_logs import Source
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table
from tests.features.images.plan_harness import Cluster


def update(stage: Cluster, value: str | None = None) -> int:
    spec = {} if value is None else {"Labels": {CLUSTER_LABEL: value}}
    stage.submit(c.UpdateCluster(version=stage.state.cluster.version, spec=json.dumps(spec)))
    return settings.limit(stage.state)


def test_a_spec_without_labels_keeps_the_setting():
    stage = Cluster(role=Role.MANAGER)
    assert (update(stage), update(stage, "2GiB"), update(stage)) == (1 << 30, 2 << 30, 2 << 30)
    assert update(stage, "off") == 0
    with pytest.raises(InvalidArgument, match="at least 16MiB"):
        update(stage, "7")


def test_a_purge_replaces_those_that_it_covers():
    stage = Cluster(role=Role.MANAGER)
    for at, name in enumerate(["a", "", "b", "b"]):
        stage.submit(c.PurgeHistory(purge=HistoryPurge(name=name, before=at)))
    assert [(one.name, one.before) for one in settings.purges(stage.state)] == [("", 1), ("b", 3)]


def test_the_time_at_which_a_user_gets_a_stack_is_recorded():
    stage = Cluster(role=Role.MANAGER)
    update(stage, "on")
    stage.submit(c.CreateUser(user=User(id="u", name="ci", role="deployer", stacks=("blog",))))
    stage.submit(c.UpdateUser(id="u", add_stacks=("shop", "blog")))
    assert list(dict(stage.state.users["u"].stacks_added)) == ["shop"]
    stage.submit(c.UpdateUser(id="u", remove_stacks=("shop",)))
    assert stage.state.users["u"].stacks_added == ()


def test_a_user_reads_the_present_stack_and_what_began_since_the_grant():
    user = User(id="u", name="ci", role="deployer", stacks=("shop",), stacks_added=(("shop", 50),))
    web = Service(
        id="s", name="shop_web", spec=json.dumps({"Labels": {NAMESPACE_LABEL: "shop"}}), created_at=30
    )
    removed = Rights(ClusterState(), user)
    present = Rights(ClusterState(services=Table({"s": web})), user)
    assert [removed.may_read("shop", at, "s") for at in (49, 50)] == [False, True]
    assert [present.may_read("shop", at, "gone") for at in (29, 30)] == [False, True]
    assert present.may_read("shop", 1, "s")
    assert [present.may_read(stack, 99) for stack in ("", "blog")] == [False, False]


def test_a_worker_has_only_its_own_lines():
    state = ClusterState(tasks=Table({"t": Task(id="t", service_id="s", service_name="web", node_id="w1")}))
    claims = [("w1", "w1", "t"), ("w2", "w2", "t"), ("w2", "w1", "t"), ("w2", "w1", "gone")]
    found = [
        is_own(state, sender, Source(node=node, task=task, service="s", service_name="web"))
        for sender, node, task in claims
    ]
    assert found == [True, False, False, False]


@given(st.dictionaries(st.sampled_from("abcde"), st.integers(0, 100)), st.integers(0, 300))
def test_no_service_loses_lines_while_another_holds_more(usage, excess):
    to_free = evictions(usage, excess)
    left = {name: size - to_free.get(name, 0) for name, size in usage.items()}
    assert min(excess, sum(usage.values())) <= sum(to_free.values()) <= excess + len(usage)
    assert all(left[name] == max(left.values()) for name in to_free)


async def test_the_source_its_copy_and_the_engine_give_each_line_once():
    async def stream(position, *batches):
        for batch in batches:
            yield [(at, "n/t", position, 1, b"x") for at in batch]

    overlap = Overlap()
    streams = [stream(0, [1, 3], [], [4, 6]), stream(0, [1], [2, 3, 4]), stream(-1, [4, 5, 6], [7])]
    assert [line[0] async for lines in merged(streams) for line in overlap.remove(lines)] == [*range(1, 8)]


@given(st.lists(st.booleans(), max_size=30), st.integers(0, 30))
def test_a_line_is_shown_once_if_either_the_engine_or_the_history_has_it(in_engine, recorded):
    engine = [(at, "n/t", -100 + at, 1, b"x") for at, is_there in enumerate(in_engine) if is_there]
    history = [(at, "n/t", at, 1, b"x") for at in range(recorded)]
    shown = Overlap().remove(sorted(engine + history))
    assert [line[0] for line in shown] == sorted({line[0] for line in engine + history})


def test_a_line_that_the_engine_sends_out_of_order_is_not_repeated():
    arrivals = [(1, -9), (1, 0), (2, 1), (3, -8), (3, 2), (2, -7)]
    shown = Overlap().remove((at, "n/t", position, 1, b"x") for at, position in arrivals)
    assert [line[0] for line in shown] == [1, 2, 3]


@pytest.mark.parametrize(
    ("now", "since", "until", "expected"),
    [
        ("01-10T08:00+01", "02:00", "03:00", ("01-10T02:00+01", "01-10T03:00+01")),
        ("01-10T02:30+01", "02:00", "03:00", ("01-10T02:00+01", "01-10T03:00+01")),
        ("01-10T08:00+01", "23:00", "1:00", ("01-09T23:00+01", "01-10T01:00+01")),
        ("01-10T08:00+01", "2d1h", "90m", ("01-08T07:00+01", "01-10T06:30+01")),
        ("03-29T08:00+02", "23:00", "04:00", ("03-28T23:00+01", "03-29T04:00+02")),
    ],
)
def test_times_of_day_are_local_and_recent(now, since, until, expected, monkeypatch, request):
    def seconds(text):
        return datetime.fromisoformat(f"2026-{text}").timestamp()

    request.addfinalizer(time.tzset)
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        assert parse_range(since, until, seconds(now)) == tuple(map(seconds, expected))


@pytest.mark.parametrize(("since", "until"), [("25:00", ""), ("", "soon"), ("1h", "2h")])
def test_bad_times_are_refused(since, until):
    with pytest.raises(CommandError):
        parse_range(since, until)
