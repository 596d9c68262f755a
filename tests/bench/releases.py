"""Memory and snapshot size of a full release history.

python -m tests.bench.releases [--stacks 100]
"""

import argparse
import dataclasses
import hashlib
import json
import tracemalloc

from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan.releases import steps
from swarmpy.model.commands import StartRelease
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.releases import DEFAULT_LIMIT
from swarmpy.model.objects import Release
from swarmpy.state import serialization
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import START, make_cluster
from tests.plan.leader import admit
from tests.report import Report

SERVICES = 10


def spec(stack: str, number: int, version: int) -> str:
    """Return a service with a pinned image, a health check and 12 variables with random values."""

    def noise(*parts: object) -> str:
        return hashlib.sha256(repr((stack, number, *parts)).encode()).hexdigest()

    labels = {NAMESPACE_LABEL: stack}
    container = {
        "Image": f"example/app{number}:{version}@sha256:{noise('image', version)}",
        "Labels": labels,
        "Env": [f"SETTING_{index}={noise(index)[:24]}" for index in range(12)],
        "Healthcheck": {"Test": ["CMD", "wget", "-q", "-O-", "http://localhost/health"], "Interval": 10**10},
    }
    template = {"ContainerSpec": container, "Resources": {"Limits": {"MemoryBytes": 2**28}}}
    return json.dumps({"Name": f"{stack}_s{number}", "Labels": labels, "TaskTemplate": template})


def build(count: int) -> ClusterState:
    state = ClusterState().with_changes([Put(make_cluster())], 1, START)
    for name in (f"stack{index}" for index in range(count)):
        for version in range(DEFAULT_LIMIT):
            key, services = f"{name}-{version}", tuple((spec(name, n, version), "") for n in range(SERVICES))
            planned = steps.from_plan(
                stacks.plan(START, state, stacks.Stack(name, services=services), key, admit=ADMIT_STEP)
            )
            release = Release(id=key, stack=name, message=key, commit="0" * 40, steps=steps.encode(planned))
            changes, _ = admit(START, state, StartRelease(release=release), {})
            state = state.with_changes(changes, state.version + 1, START)
    return state


def sizes(state: ClusterState) -> tuple[int, int]:
    """Return the bytes that the state takes in memory and as a snapshot."""
    snapshot = serialization.save(state)
    tracemalloc.start()
    loaded = serialization.load(snapshot)
    memory, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert len(loaded.releases) == len(state.releases)
    return memory, len(snapshot)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.releases", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--stacks", type=int, default=100)
    options = parser.parse_args()
    with Report("tests.bench.releases") as report:
        state = build(options.stacks)
        without = sizes(dataclasses.replace(state, releases=Table(), release_specs=Table()))
        memory, snapshot = ((full - base) / 2**20 for full, base in zip(sizes(state), without, strict=True))
        report.add(
            f"{options.stacks} stacks of {SERVICES} services, with {len(state.releases):,} releases and "
            f"{len(state.release_specs):,} specs of {len(next(iter(state.services)).spec):,} bytes: "
            f"{memory:.1f} MiB of memory (by tracemalloc) and {snapshot:.1f} MiB in a snapshot."
        )


if __name__ == "__main__":
    main()
