"""The CPU time and disk space that figures cost a manager, when every node's proxy serves every service.

python -m tests.bench.charts [NODES [SERVICES]]
"""

import random
import sys
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

from msgspec.structs import replace

from swarmpy.features.history.adapter.records import SqliteRecords
from swarmpy.features.history.api.figures import _series
from swarmpy.features.history.api.record_query import RecordQuery
from swarmpy.features.history.manager.record_writer import RecordWriter
from swarmpy.features.history.plan import records
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import compact_json
from swarmpy.model.streams.records import DAY, HOUR, MINUTE, TICK, Period, Sample, Use
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.plan.harness import make_node
from tests.traffic import counts

NOW = 1000 * DAY


def make_state(node_count, service_count):
    nodes = [make_node(f"n{number}") for number in range(node_count)]
    spec = compact_json({"Labels": {ROUTES_LABEL: "host=shop.test"}})
    services = [Service(id=f"s{number}", name=f"s{number}", spec=spec) for number in range(service_count)]
    tasks = [
        Task(id=f"t{number}", service_id=one.id, service_name=one.name, node_id=nodes[number % node_count].id)
        for number, one in enumerate(services)
    ]
    return ClusterState().with_changes(map(Put, [*nodes, *services, *tasks]))


def timed(label, work, *args):
    started = time.process_time()
    result = work(*args)
    print(f"{label}: {time.process_time() - started:.3f} s")
    return result


def main(node_count=50, service_count=100):
    rng = random.Random(1)
    state = make_state(node_count, service_count)

    def sample(node, at):
        use = Use(*(rng.getrandbits(28) for _ in range(5)))
        requests = {one.name: counts(rng.randint(1, 9), ms=rng.randint(1, 500)) for one in state.services}
        return Sample(at, use, {task.service_id: use for task in state.tasks_on(node.id)}, requests)

    with tempfile.TemporaryDirectory() as folder:
        store = SqliteRecords(Path(folder))
        for at in range(NOW, NOW + MINUTE, TICK):
            samples = [(node, sample(node, at)) for node in state.nodes]
            written = timed("one tick", RecordWriter(store).add_samples, at, state, samples)
        for period, length, step in zip(
            records.unpack(written, Period), (DAY, 30 * DAY), (10 * MINUTE, 6 * HOUR), strict=True
        ):
            for series in period.series.values():
                series.requests = [rng.randint(200, 300) for _ in series.requests]
            record = records.of_period(period)
            store.put(replace(record, at=at) for at in range(NOW - length, NOW, period.length))
            print(f"{record.kind}: {len(record.data) * (DAY // period.length) / 1e6:.1f} MB a day")
            query = RecordQuery(SimpleNamespace(query={"since": str(-length // 10**9)}), NOW, state, store)
            timed(f"one service's chart of {length // DAY} days", _series, query, ["s0"], step)
        store.clear()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
