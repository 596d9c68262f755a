"""Deploys projects to an in-memory cluster, with the code of this version or of the previous release.

As a program, it reads a list of `Project` and prints the cluster state that each one leaves. It imports only
what both versions and their tests have.
"""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, chdir, contextmanager
from tempfile import NamedTemporaryFile
from types import SimpleNamespace
from unittest import mock

import msgspec
from msgspec.structs import replace

from swarmpy.features.git.adapter import loader, sources
from swarmpy.features.git.port import LoadOptions
from swarmpy.features.stacks.api import handlers
from swarmpy.features.stacks.plan.deploy import Survey
from swarmpy.features.stacks.plan.deploy.binds import paths_to_inspect
from swarmpy.model.commands import RecordComposeReading
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Follow, FollowSettings, TaskStatus, Volume
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.state import serialization
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.api import conftest
from tests.api.conftest import Rig
from tests.features.stacks.api_harness import PATH, finish, stack


class Project(msgspec.Struct, frozen=True):
    """The files of the stack `shop`, and how it is deployed."""

    directory: str
    files: tuple[str, ...]
    variables: dict[str, str] = {}
    has_data: bool = False
    """Whether the stack begins with a volume, and so has Docker's reading of its variables."""
    is_followed: bool = False


class Outcome(msgspec.Struct, frozen=True):
    """The saved cluster state after a deployment, and its error if it has failed."""

    state: bytes
    error: str


@asynccontextmanager
async def cluster() -> AsyncIterator[Rig]:
    """Yield a cluster whose nodes each have a folder at every bind source."""

    async def inspect(_open_stream, state, deployed):
        found = dict.fromkeys(paths_to_inspect(deployed), Source(kind="directory"))
        return Survey({node.id: found for node in state.nodes})

    caller = "handlers" if hasattr(handlers, "inspect_sources") else "nodes"  # the latter in the release
    with mock.patch(f"swarmpy.features.stacks.api.{caller}.inspect_sources", inspect):
        async with asynccontextmanager(conftest.rig.__wrapped__)(SimpleNamespace(fixturenames=())) as rig:
            yield rig


def start_from(rig: Rig, state: ClusterState) -> None:
    """Give the cluster this state, and its nodes the version that runs. That opens the gate."""
    rig.control.current = state
    upgraded = (
        replace(one, description=replace(one.description, feature_level=FEATURE_LEVEL)) for one in state.nodes
    )
    rig.control.evolve(list(map(Put, upgraded)))
    rig.control.settle()


@contextmanager
def _as_checkout(directory: str) -> Iterator[None]:
    with (
        NamedTemporaryFile() as empty,
        mock.patch.object(loader, "DIRECTORY", directory),
        mock.patch.object(loader, "EMPTY_FILE", empty.name),
        mock.patch.object(sources, "CHECKOUT", directory),
    ):
        yield


async def _deploy_commit(rig: Rig, project: Project) -> str:
    """Load the files as a followed stack does. The API then stands in for the leader's loop."""
    settings = FollowSettings(files=project.files, variables=project.variables)
    options = LoadOptions.of(rig.control.current, Follow(id="shop", settings=settings), settings, "a" * 40)
    with _as_checkout(project.directory):
        loaded, _ = loader.load(options)
    if loaded.error:
        return loaded.error
    status, reply = await rig.call("POST", f"{PATH}/deploy", msgspec.to_builtins(loaded.request))
    return "" if status == 200 else str(reply)


def _assign_tasks_with_volumes(rig: Rig) -> None:
    """The scheduler would wait for ever to hear which node has their volumes."""
    state = rig.control.current
    for task in (one for one in state.tasks if one.status.state is TaskState.PENDING):
        allowed = (node.id for node in state.nodes if node_matches(task.view.placement.constraints, node))
        if task.view.container.mounts and (node_id := max(allowed, default="")):
            rig.control.evolve(
                [Put(replace(task, node_id=node_id, status=TaskStatus(state=TaskState.ASSIGNED)))]
            )


async def deploy(rig: Rig, project: Project) -> str:
    """Deploy the project, and let its release end. Return the error, or ""."""
    with chdir(project.directory), mock.patch.dict(os.environ, project.variables):
        if project.is_followed:
            error = await _deploy_commit(rig, project)
        else:
            flags = (f"--compose-file={name}" for name in project.files)
            code, output = await stack(rig, "deploy", "-d", "--resolve-image=never", *flags, "shop")
            error = output if code else ""
    _assign_tasks_with_volumes(rig)
    await finish(rig)
    return error


async def _deploy_each(projects: list[Project]) -> list[Outcome]:
    outcomes = []
    async with cluster() as rig:
        empty = rig.control.current
        for project in projects:
            start_from(rig, empty)
            if project.has_data:
                rig.control.evolve([Put(Volume(id="v", name="shop_old", node_id=min(empty.nodes.rows)))])
            elif project.is_followed:
                await rig.control.submit(RecordComposeReading(stack="shop"))
            error = await deploy(rig, project)
            outcomes.append(Outcome(bytes(serialization.save(rig.control.current)), error))
    return outcomes


if __name__ == "__main__":
    listed = msgspec.json.decode(sys.stdin.buffer.read(), type=list[Project])
    sys.stdout.buffer.write(msgspec.json.encode(asyncio.run(_deploy_each(listed))))
