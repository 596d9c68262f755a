"""Gives a cluster a week of life, from a seed.

The daemons deploy every stack, with their clocks set back. They make all releases of the first few, which the
commands act on. The others' earlier releases are copies. Logs, figures and snapshots are written to their files.
"""

import json
import random
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import msgspec
from msgspec.structs import replace

from swarmpy import compose
from swarmpy.adapters.clock import SystemClock
from swarmpy.features.history.adapter import periods
from swarmpy.features.history.adapter.log_store import LogStore
from swarmpy.features.history.adapter.records import SqliteRecords
from swarmpy.features.history.plan import events, records, subjects
from swarmpy.features.history.plan.request_lines import to_text
from swarmpy.features.snapshots.plan.admission import HISTORY_LENGTH
from swarmpy.features.stacks.cli.request import describe_stack
from swarmpy.model import ids, snapshots
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import (
    AnyObject,
    Service,
    Snapshot,
    SnapshotPlacement,
    SnapshotScope,
    TaskStatus,
    VolumeSnapshot,
)
from swarmpy.model.restic import STORE_DIRECTORY
from swarmpy.model.streams.access_log import AccessEntry
from swarmpy.model.streams.kept_logs import REQUESTS, STDOUT, Line, Source
from swarmpy.model.streams.records import DAY, HOUR, MINUTE, TICK, Period, Series
from swarmpy.model.streams.traffic import BUCKETS
from swarmpy.plan.releases import history, specs
from swarmpy.plan.volumes.saved import Key, data_of
from swarmpy.state.cluster_state import ClusterState
from tests.bench.interfaces.cluster import ADDRESSES, Cluster
from tests.bench.interfaces.node import FILE
from tests.bench.interfaces.repository import RepositoryWriter
from tests.bench.log_history import FILLER

RELEASE_AGES = (160, 110, 60, 10)
"""How many hours ago every stack had a release."""
LIVE_STACKS = 2
LINES_PER_STACK = 4000
SHOP_SHARE = 2
"""How many times the average number of lines the services of `shop` have."""
SNAPSHOT_AGES = (*range(144, 24, -24), *range(24, 0, -1))
"""The ages in hours of the scheduled snapshots that the default policy keeps."""
CHANGED_SHARE = 0.2
"""The share of the volumes that a scheduled snapshot stores."""


def compose_file(seed: int, stack: str, version: int) -> str:
    """Return a site with a database and two volumes. Some also have a worker or a cron job."""
    chance = random.Random(f"{seed} {stack}")
    variables = {f"SETTING_{n}": chance.randbytes(12).hex() for n in range(chance.randint(5, 20))}
    watch = {"update_config": {"monitor": "1s"}, "rollback_config": {"monitor": "1s"}}
    app = {"image": f"example/{stack}:{version}", "environment": variables, "deploy": watch}
    route = {"io.swarmpy.routes": f"host={stack}.test,port=80,tls=internal"}
    services = {
        "web": app | {"volumes": ["media:/media"], "deploy": watch | {"labels": route}},
        "db": {"image": "postgres:16", "volumes": ["data:/var/lib/postgresql/data"], "deploy": watch},
    }
    if chance.random() < 0.3 or stack == "shop":
        services["worker"] = app | {"deploy": watch | {"replicas": 2}}
    return json.dumps({"services": services, "volumes": {"media": {}, "data": {}}})


def deployment(cluster: Cluster, seed: int, stack: str, version: int) -> dict[str, object]:
    """Write the stack's file, and return the request that deploys it."""
    path = cluster.folder / "stacks" / f"{stack}-{version}.json"
    path.parent.mkdir(exist_ok=True)
    path.write_text(compose_file(seed, stack, version))
    project = compose.load([str(path)], environ={}, name=stack)
    return describe_stack(project, stack, compose.convert(project, stack))


def generate(cluster: Cluster, seed: int, stacks: int) -> Iterator[str]:
    """Start the cluster and fill it. Yields the name of each step when it is done."""
    names = ["shop", *(f"site{number}" for number in range(1, stacks))]
    for version, hours in enumerate(RELEASE_AGES, 1):
        cluster.start(hours * 3600)
        if version == 1:
            cluster.swarmpy("snapshot", "configure", "--disable")
        deployed = names if hours == RELEASE_AGES[-1] else names[:LIVE_STACKS]
        requests = {
            f"/swarmpy/v1/stacks/{one}/deploy": deployment(cluster, seed, one, version) for one in deployed
        }
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda item: cluster.client.call("POST", *item), requests.items()))
        cluster.settle()
        state = cluster.state()
        cluster.put([one for stack in deployed[LIVE_STACKS:] for one in earlier_releases(state, stack)])
        state = cluster.state()
        assert {one.state for one in state.releases} == {"succeeded"}, {one.reason for one in state.releases}
        cluster.stop()
        yield f"release {version}"
    now, chance = time.time_ns(), random.Random(seed)
    with patch.object(periods, "_PRAGMAS", "PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL;"):
        write_logs(cluster, state, now, chance, stacks * LINES_PER_STACK)
    yield "logs"
    write_figures(cluster, state, now, chance)
    yield "figures"
    written = SnapshotWriter(cluster, state, now, chance)
    written.write_week()
    yield "snapshots"
    cluster.start(0)
    written.record()
    cluster.settle()
    yield "start"


def earlier_releases(state: ClusterState, stack: str) -> Iterator[AnyObject]:
    """Make a new stack's release its last, and yield the earlier ones with their specs and ended tasks."""
    release, last = history.latest(state, stack), len(RELEASE_AGES)
    services = [state.service_named(name) for name in release.changed]
    networks = tuple(one.id for one in history.specs_of(state, release, "network").values())
    yield replace(release, number=last)
    for number, hours in enumerate(RELEASE_AGES[:-1], 1):
        at = release.created_at - (hours - RELEASE_AGES[-1]) * HOUR
        images = f"{stack}:{last}", f"{stack}:{number}"
        kept = [specs.of_service(state, replace(one, spec=one.spec.replace(*images))) for one in services]
        yield from kept
        yield replace(
            release, id=ids.derive_id(stack, number), number=number, created_at=at, applied_at=at, ended_at=at + TICK,
            specs=(*(one.id for one in kept), *networks),
        )  # fmt: skip
        for task in (task for one in services if images[0] in one.spec for task in state.tasks_of(one.id)):
            yield replace(
                task, id=ids.derive_id(task.id, number), created_at=at, template=task.template.replace(*images),
                desired=TaskState.SHUTDOWN, status=TaskStatus(state=TaskState.SHUTDOWN, at=at), networks=(),
            )  # fmt: skip


def write_logs(cluster: Cluster, state: ClusterState, now: int, chance: random.Random, total: int) -> None:
    """Write each line on its node and on the manager. A few services print most of them."""
    stores = {name: LogStore(cluster.state_dir(name) / "history/logs", SystemClock()) for name in ADDRESSES}
    services = sorted(state.services, key=lambda one: one.name)
    weights = [chance.lognormvariate(0, 1) for _ in services]
    mean = sum(weights) / len(weights)
    weights = [
        SHOP_SHARE * mean if one.name.startswith("shop_") else w
        for one, w in zip(services, weights, strict=True)
    ]
    hours = range(now - now % HOUR - RELEASE_AGES[0] * HOUR + HOUR, now - HOUR, HOUR)
    for hour in hours:
        times = defaultdict(list)
        for number in chance.choices(range(len(services)), weights, k=total // len(hours) + 1):
            times[number].append(hour + chance.randrange(HOUR))
        chunks = defaultdict(list)
        for number, instants in times.items():
            for source, lines in _log_lines(state, services[number], sorted(instants), chance):
                packed = list(stores["m1"].pack(source, lines))
                for node in {"m1", source.node_name}:
                    chunks[node] += packed
        for node, packed in chunks.items():
            stores[node].add(packed, needs_copy=False)
    for store in stores.values():
        store.files.close()


def _log_lines(
    state: ClusterState, service: Service, times: list[int], chance: random.Random
) -> Iterator[tuple[Source, list[Line]]]:
    """Yield the output of the service's task at that time. Of a site's lines, half are requests instead."""
    tasks = state.tasks_of(service.id)
    started = (one for one in tasks if one.created_at < times[0])
    task = max(started, key=lambda one: one.created_at, default=tasks[0])
    stack, node = service.view.labels[NAMESPACE_LABEL], state.nodes[task.node_id]
    source = Source(
        node=node.id, node_name=node.hostname, stack=stack, service=service.id, service_name=service.name
    )
    if service.view.routes:
        proxy = replace(source, kind=REQUESTS)
        entries = (
            AccessEntry(at, "192.0.2.1", "GET", f"{stack}.test", f"/orders/{at % 9973}", 200, 512, at % 97, service.name, task.id)
            for at in times[1::2]
        )  # fmt: skip
        yield proxy, [(one.at, proxy.key, 0, STDOUT, to_text(one)) for one in entries]
        times = times[::2]
    source = replace(source, task=task.id, slot=task.slot, started=task.created_at)
    texts = ("Traceback" if chance.random() < 0.01 else FILLER + chance.randbytes(16).hex() for _ in times)
    yield (
        source,
        [
            (at, source.key, at % HOUR, STDOUT, f"{text}\n".encode())
            for at, text in zip(times, texts, strict=True)
        ],
    )


def write_figures(cluster: Cluster, state: ClusterState, now: int, chance: random.Random) -> None:
    """Write the releases' events, a week of hours and two days of minutes. Periods differ only in their times."""
    store = SqliteRecords(cluster.state_dir("m1") / "history/records")
    routed = {one.id for one in state.services if one.view.routes} | set(state.nodes.rows)
    for length, age in ((HOUR, 7 * DAY), (MINUTE, 2 * DAY)):
        ticks, series = length // TICK, {}
        for subject in (*map(subjects.of_service, state.services), *map(subjects.of_node, state.nodes)):
            cpu, memory = chance.getrandbits(16), chance.getrandbits(28)
            one = series[subject.id] = Series(
                subject, bytearray([1] * ticks), cpu * ticks, cpu, memory * ticks, memory
            )
            if subject.id in routed:
                one.requests = [chance.randrange(20) for _ in range(ticks)]
                one.latency = [sum(one.requests) // BUCKETS] * BUCKETS
        end = now - now % length
        past = (Period(at, length, 10**6, {}, series) for at in range(end - age, end, length))
        with ThreadPoolExecutor(2) as pool:
            store.put(pool.map(records.of_period, past))
    store.put(events.to_records((events.of_release(state, one) for one in state.releases), ()))
    store.expire(now)


class SnapshotWriter:
    """Fills the built-in repository with what its retention keeps of the week."""

    def __init__(self, cluster: Cluster, state: ClusterState, now: int, chance: random.Random) -> None:
        self._cluster, self._state, self._now, self._chance = cluster, state, now, chance
        self._id = state.cluster.id
        self._holders: dict[str, tuple[str, ...]] = {}
        self._main = self._create("", [one.id for one in state.nodes if one.hostname != "w2"])
        self._volumes: dict[Key, RepositoryWriter] = {}
        self._entries: dict[Key, snapshots.SavedVolume] = {}
        self._saved_cluster: snapshots.SavedCluster | None = None
        self._runs: list[Snapshot] = []

    def _create(self, directory: str, holders: list[str]) -> RepositoryWriter:
        self._holders[directory] = tuple(holders)
        homes = (self._cluster.state_dir(self._state.nodes[key].hostname) for key in holders)
        password = snapshots.within(self._state.cluster.built_in.repository, directory).password
        return RepositoryWriter(
            [home / STORE_DIRECTORY / self._id / directory for home in homes], password, self._now
        )

    def write_week(self) -> None:
        state = self._state
        scopes: list[tuple[int, SnapshotScope | None]] = [
            (self._now - age * HOUR, None) for age in SNAPSHOT_AGES
        ]
        for release in (one for one in state.releases if one.number > 1):
            keys = tuple(data_of(state, history.service_names(state, release.stack)))
            scope = SnapshotScope(reason="release", stack=release.stack, volumes=keys, release=release.number)
            scopes.append((release.created_at + 10**9, scope))
        everything = sorted((one.name, one.node_id) for one in state.volumes)
        for at, scope in sorted(scopes, key=lambda item: item[0]):
            changed = (
                key for key in everything if key not in self._entries or self._chance.random() < CHANGED_SHARE
            )
            self._write(at, scope, list(scope.volumes if scope else changed))

    def _write(self, at: int, scope: SnapshotScope | None, keys: list[Key]) -> None:
        run_id, host = ids.derive_id("snapshot", self._chance.random()), snapshots.host_of(self._id)
        for key in keys:
            self._entries[key] = self._save_volume(at, run_id, *key)
        if scope is None:
            tags = snapshots.tags_of(snapshots.CLUSTER, run_id)
            restic_id = self._main.snapshot(at, host, tags, {"cluster.backup": b"not a backup"})
            self._saved_cluster = snapshots.SavedCluster(
                restic_ids=(restic_id,), snapshot_id=run_id, taken_at=at
            )
        manifest = snapshots.Manifest(
            id=run_id, cluster_id=self._id, taken_at=at, started_at=at, cluster=self._saved_cluster,
            volumes=tuple(self._entries.values()), scope=scope,
        )  # fmt: skip
        content = msgspec.json.format(msgspec.json.encode(manifest))
        restic_id = self._main.snapshot(at, host, manifest.tags, {snapshots.MANIFEST_FILE: content})
        listed = [self._entries[key] for key in (keys if scope else self._entries)]
        run = Snapshot(
            id=run_id, created_at=at, scheduled=not scope, state="complete", requested_at=at, started_at=at, ended_at=at,
            restic_id=restic_id, stored=len(keys), retention="pruned", scope=scope,
            volumes=msgspec.convert(listed, tuple[VolumeSnapshot, ...], from_attributes=True),
        )  # fmt: skip
        self._runs.append(run)

    def _save_volume(self, at: int, run_id: str, name: str, node_id: str) -> snapshots.SavedVolume:
        directory = snapshots.volume_directory(self._id, node_id, name)
        if (name, node_id) not in self._volumes:
            self._volumes[name, node_id] = self._create(
                directory, sorted(self._state.nodes.rows.keys() - {node_id})
            )
        tags = (*snapshots.tags_of(snapshots.VOLUME, run_id), f"volume={name}")
        tree = {snapshots.DATA_DIRECTORY: {FILE: b"data"}}
        restic_id = self._volumes[name, node_id].snapshot(at, snapshots.host_of(self._id), tags, tree)
        return snapshots.SavedVolume(
            name=name, node_id=node_id, node_name=self._state.nodes[node_id].hostname, restic_id=restic_id,
            snapshot_id=run_id, taken_at=at, size=4, method="freeze", directory=directory,
            users=self._state.volume_on(name, node_id).users,
        )  # fmt: skip

    def record(self) -> None:
        """Put into the cluster state what its leader would have. The next snapshot is due in an hour."""
        cluster = self._cluster
        cluster.swarmpy(
            "snapshot", "configure", "--repo", "built-in", "--schedule", "none", "--verify-weeks", "none"
        )
        cluster.put(
            [SnapshotPlacement(id=f"/{key}", holders=holders) for key, holders in self._holders.items()]
        )
        *earlier, last = self._runs[-HISTORY_LENGTH:]
        runs = [run if run.scope else replace(run, volumes=()) for run in earlier]
        cluster.put([*runs, replace(last, requested_at=time.time_ns())])
        cluster.swarmpy(
            "snapshot",
            "configure",
            "--schedule",
            f"{(datetime.now(UTC) - timedelta(minutes=1)).minute} * * * *",
        )
