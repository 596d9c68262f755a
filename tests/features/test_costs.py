"""Work that must not grow with the rest of the cluster. tests/bench/interfaces has the times."""

import json
from collections import Counter
from types import SimpleNamespace

import pytest

from swarmpy.api import render
from swarmpy.features.history.adapter import log_store
from swarmpy.features.history.adapter.log_scan import Scan
from swarmpy.features.history.api.figures import _series
from swarmpy.features.history.api.record_query import RecordQuery
from swarmpy.features.history.api.timeline import _entries
from swarmpy.features.history.plan import records, subjects
from swarmpy.features.snapshots.plan import retention, room
from swarmpy.model import decoding
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL, routes
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, Service, Task, TaskStatus, User
from swarmpy.model.snapshots import ResticSnapshot
from swarmpy.model.streams.kept_logs import STDOUT, Query, Source
from swarmpy.model.streams.records import DAY, HOUR, Period, Series
from swarmpy.plan.access.commands import owns_data
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.volumes import affinity, mounts
from swarmpy.sim.fakes.history_records import SimRecords
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.features.snapshots.gateway_rig import OWN
from tests.features.snapshots.store_rig import Rig

NOW = 20_000 * DAY
STACKS = 30
RUNNING = TaskStatus(state=TaskState.RUNNING)


@pytest.fixture
def calls_of(monkeypatch):
    """Return a function that replaces another one, and returns the list of its later calls' arguments."""

    def watch(owner, name):
        calls, original = [], getattr(owner, name)

        def watched(*arguments):
            calls.append(arguments)
            return getattr(original, "fget", original)(*arguments)

        monkeypatch.setattr(owner, name, property(watched) if isinstance(original, property) else watched)
        return calls

    return watch


@pytest.fixture
def state():
    """Each stack has a release, and a routed service whose task mounts a volume on the node n."""
    objects = []
    for stack in (f"s{number}" for number in range(STACKS)):
        name = f"{stack}_web"
        template = {
            "ContainerSpec": {"Mounts": [{"Type": "volume", "Source": f"{stack}_data", "Target": "/d"}]}
        }
        labels = {NAMESPACE_LABEL: stack, ROUTES_LABEL: f"host={stack}.test"}
        objects += [
            Service(id=name, name=name, spec=json.dumps({"Labels": labels, "TaskTemplate": template})),
            Task(
                id=stack,
                status=RUNNING,
                service_id=name,
                service_name=name,
                node_id="n",
                template=json.dumps(template),
            ),
            Release(id=stack, stack=stack, number=1, source="deploy", state="succeeded"),
        ]
    return ClusterState().with_changes(map(Put, objects), 1, NOW)


def test_retention_reads_the_tags_of_a_manifest_twice_however_many_volumes_it_lists():
    class Tags(tuple):
        def __iter__(self):
            reads[id(self)] += 1
            return super().__iter__()

    reads = Counter()
    tags = ("manifest", "complete", *(f"uses={number:08}" for number in range(500)))
    stored = [
        ResticSnapshot(id=f"m{age}", time=NOW - age * HOUR, host="h", tags=Tags(tags)) for age in (3, 2, 1)
    ]
    assert retention.removable(NOW, stored, retention.expired(NOW, stored, {"last": 2})) == ["m3"]
    room.Order(NOW, ClusterState(), stored, ()).next_step([room.Share({"": 90}, 25, 85)], room.Sizes())
    assert max(reads.values()) <= 2


async def test_a_holder_counts_its_files_for_a_survey_and_not_after_each_lock(calls_of):
    rig = Rig("m1")
    async with rig.store.session() as session:
        await session.write(OWN, "config", b"config")
        listings = calls_of(rig.files["m1"], "list")
        for lock in (f"locks/{digit * 64}" for digit in "012"):
            await session.write(OWN, lock, b"lock")
            await session.remove(OWN, lock)
        assert (listings, rig.holders["m1"]._used) == ([], len(b"config"))
        await session.survey(list(rig.state.nodes))
    assert listings.count(("cluster",)) == 1


@pytest.mark.parametrize("reference", ["s1_web", "s1"])
def test_a_chart_and_its_timeline_decode_only_their_own_series(state, calls_of, reference):
    store = SimRecords()
    series = {
        one.id: Series(subjects.of_service(one), bytearray([1]), requests=[7]) for one in state.services
    }
    store.put(records.of_period(Period(NOW - age * HOUR, HOUR, 1, {}, series)) for age in range(1, 25))
    query = RecordQuery(SimpleNamespace(query={"since": "-86400"}), NOW, state, store)
    decoded = calls_of(decoding, "from_msgpack")
    [row] = _series(query, [reference], HOUR)
    _entries(query, reference)
    assert (row["name"], row["total"]["requests"]) == ("s1_web", 7 * 24)
    assert Counter(kind for _, kind in decoded if kind in (Period, Series)) == {Series: 2 * 24}


def test_a_log_search_decodes_and_judges_each_source_once_for_all_hours(tmp_path, calls_of):
    store = log_store.LogStore(tmp_path, SimpleNamespace(now=lambda: NOW))
    for source in (Source(node="n", service_name=f"web{number}") for number in range(STACKS)):
        lines = [(NOW - age * HOUR, source.key, 0, STDOUT, b"text") for age in (3, 2, 1)]
        store.add(store.pack(source, lines), needs_copy=False)
    decoded, judged = calls_of(decoding, "from_json"), calls_of(Query, "selects")
    scan = Scan(store, Query(names=("web1",), tail=10))
    scan.survey(NOW, [], [])
    assert sum(len(reply.lines) for reply in scan.replies()) == 3
    assert len(decoded) <= len(judged) == STACKS
    store.files.close()


def test_a_log_search_of_all_sources_finds_the_chunks_of_an_hour_with_one_query(tmp_path):
    store = log_store.LogStore(tmp_path, SimpleNamespace(now=lambda: NOW))
    for source in (Source(node="n", service_name=f"web{number}") for number in range(STACKS)):
        store.add(store.pack(source, [(NOW, source.key, 0, STDOUT, b"text")]), needs_copy=False)
    sources, queries = store.sources(NOW), []
    with store.files.open(NOW) as connection:
        connection.set_trace_callback(queries.append)
    assert (len(store.rows(NOW, sources)), len(queries)) == (STACKS, 1)
    store.files.close()


def test_finding_the_users_of_a_volume_describes_no_other_volume(state, calls_of):
    described = calls_of(mounts, "requested_volume")
    assert [task.id for task in mounts.tasks_using(state, "s1_data", "n")] == ["s1"]
    assert not described


def test_a_deployers_listing_looks_up_the_definitions_of_only_its_own_volumes(state, calls_of):
    user, looked_up = User(id="u", name="ci", role="deployer", stacks=("s1",)), calls_of(Owner, "definitions")
    assert [number for number in range(STACKS) if owns_data(state, user, f"s{number}_data")] == [1]
    assert len(looked_up) == 1


def test_a_draft_parses_the_mounts_and_routes_of_no_unchanged_service(state, calls_of):
    def inspect(draft):
        return len(affinity.sharers(draft.services)), sum(len(one.view.routes) for one in draft.services)

    inspect(state)
    parsed = calls_of(affinity, "requested_volume"), calls_of(routes, "parse_route")
    assert inspect(state.with_changes([Put(Service(id="new", name="new", spec="{}"))])) == (STACKS, STACKS)
    assert parsed == ([], [])


@pytest.mark.parametrize(("count", "body"), [(0, b"[]\n"), (2, b'[{"n":0},{"n":1}]\n')])
def test_a_list_encodes_each_item_before_the_next_is_made(count, body):
    def items():
        item = {}
        for number in range(count):
            item["n"] = number
            yield item

    assert render.list_response(items()).body == body
