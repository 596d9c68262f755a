"""A deployment's requests to nodes, about bind sources, volumes, images, routes and failed tasks' logs."""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import replace

from msgspec import structs

from swarmpy.features.images.port import BlobStore
from swarmpy.features.stacks.plan.deploy import Stack, StackError, Step, Survey, hidden_files
from swarmpy.features.stacks.plan.deploy.binds import paths_to_inspect
from swarmpy.features.stacks.plan.deploy.layer_databases import check, replaced_tasks
from swarmpy.features.stacks.plan.releases import coverage, steps, undo
from swarmpy.features.stacks.plan.route_check import baseline
from swarmpy.features.stacks.plan.route_check.sample import Query, Sample
from swarmpy.model.commands import CreateService, UpdateService
from swarmpy.model.errors import ClusterError, FailedPrecondition, Unavailable
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node, Release, RouteCheck, User
from swarmpy.model.specs import service_view
from swarmpy.model.streams import failure_logs, layer_databases, local_networks, route_health, traffic
from swarmpy.model.streams.bind_sources import CREATE, INSPECT, Request, Source
from swarmpy.plan.admission import release_data
from swarmpy.plan.admission.tasks import MAX_PATH_LENGTH
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import external_volumes, kept_data
from swarmpy.streams.calls import OpenStream, call_node
from swarmpy.streams.fan_out import ask_each, ask_nodes
from swarmpy.streams.route_probes import probe_tasks

BASELINE_TIMEOUT = route_health.MAX_PROBE_TIMEOUT / 3
"""Probes get less time before a release than after it, so that a page that is always slow does not make a
release fail.
"""

COMPARE_TIMEOUT = 30.0
"""Seconds by which comparing images may delay a deployment."""


async def inspect_sources(open_stream: OpenStream, state: ClusterState, stack: Stack) -> Survey:
    """Ask the nodes concurrently. A stack without bind mounts needs no request."""
    paths = paths_to_inspect(stack)
    sources = dict[str, dict[str, Source]]()

    async def inspect(node: Node) -> str:
        reply = await call_node(open_stream, node, INSPECT, Request(paths=paths))
        sources[node.id] = reply.sources
        return reply.problem and f"node {node.hostname}: {reply.problem}"

    return Survey(sources, await ask_each(state.nodes if paths else (), inspect))


async def find_local_networks(
    open_stream: OpenStream, state: ClusterState, names: Iterable[str], user: User | None
) -> dict[str, set[str]]:
    """Return `Obstacles.local_networks`.

    A deployer learns only of names that begin with its stacks' names.
    """
    new = [name for name in names if state.network_named(name) is None]
    if user is not None:
        new = [name for name in new if name.startswith(tuple(f"{stack}_" for stack in user.stacks))]
    found: dict[str, set[str]] = {}

    async def ask(node: Node) -> str:
        reply = await call_node(open_stream, node, local_networks.FIND, local_networks.Names(names=(*new,)))
        for name in set(new).intersection(reply.names):
            found.setdefault(name, set()).add(node.id)
        return ""

    if new:
        await ask_each(filter(is_reachable, state.nodes), ask)
    return found


async def create_directory(open_stream: OpenStream, state: ClusterState, node_id: str, path: str) -> None:
    """Create a directory on a node. Raises ClusterError."""
    if (node := state.nodes.get(node_id)) is None:
        raise FailedPrecondition(f"node {node_id} has left the cluster")

    async def create(target: Node) -> str:
        return (await call_node(open_stream, target, CREATE, Request(paths={path: False}))).problem

    if problems := await ask_each([node], create):
        raise FailedPrecondition(problems[node_id])


async def with_external_volumes(
    open_stream: OpenStream, state: ClusterState, stack: Stack, planned: list[Step]
) -> list[Step]:
    """Return the steps with warnings about their external volumes. Raises StackError for a missing one."""
    specs = [service_view(text) for text, _ in stack.services]

    async def checked(step: Step) -> Step:
        if not isinstance(step.command, CreateService | UpdateService):
            return step
        spec = service_view(step.command.spec)
        try:
            warnings = await external_volumes.check(open_stream, state, spec, stack.user, specs)
        except FailedPrecondition as error:
            raise StackError(step.kind, step.name, error) from None
        return replace(step, warnings=(*step.warnings, *warnings))

    return list(await asyncio.gather(*map(checked, planned)))


async def with_hidden_files(store: BlobStore | None, state: ClusterState, planned: list[Step]) -> list[Step]:
    """Return the steps with a warning for each volume that hides what a new build has changed."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + COMPARE_TIMEOUT
    compared: dict[tuple[str, ...], list[str]] = {}

    async def warnings(step: Step) -> tuple[str, ...]:
        rebuild = hidden_files.rebuild_of(state, step)
        if store is None or rebuild is None:
            return ()
        key = (rebuild.old.id, rebuild.new.id, *rebuild.volumes)
        if key not in compared:
            seconds = deadline - loop.time()
            try:
                compared[key] = await store.changed_files(rebuild.old, rebuild.new, rebuild.volumes, seconds)
            except ClusterError as error:
                return (
                    f"a volume hides whatever this build changed in {', '.join(rebuild.volumes)}. The two "
                    f"images were not compared, because {error.message}",
                )
        return tuple(hidden_files.warnings(state, rebuild, compared[key]))

    return [replace(step, warnings=step.warnings + await warnings(step)) for step in planned]


async def with_layer_databases(
    open_stream: OpenStream, state: ClusterState, planned: list[Step]
) -> list[Step]:
    """Ask each node once for the SQLite databases in the containers that the steps replace. Raises
    FailedPrecondition if one would be lost. A container that cannot be searched only adds a warning.
    """
    replaced = list(replaced_tasks(state, planned))
    found: dict[str, list[str]] = {}

    async def search(node: Node, tasks: tuple[str, ...]) -> str:
        request = layer_databases.Request(tasks=tasks)
        reply = await call_node(open_stream, node, layer_databases.SEARCH, request)
        for key in reply.tasks.keys() & tasks:  # a node is believed only about its own tasks
            found[key] = [path[:MAX_PATH_LENGTH] for path in reply.tasks[key] if path.isprintable()]
        return ""

    await ask_nodes(state, (item.task for item in replaced), search)
    warnings = check(state, replaced, found)
    return [
        replace(step, warnings=(*step.warnings, warnings[step.id])) if step.id in warnings else step
        for step in planned
    ]


def _log_keepers(state: ClusterState) -> list[Node]:
    return [one for one in state.nodes if one.role is Role.MANAGER and one.status.state is NodeState.READY]


async def keep_logs(
    open_stream: OpenStream, state: ClusterState, logs: failure_logs.FailureLogs
) -> dict[str, str]:
    """Store a failed release's logs on every manager, and return the problems by node ID."""

    async def keep(node: Node) -> str:
        await call_node(open_stream, node, failure_logs.KEEP, logs)
        return ""

    return await ask_each(_log_keepers(state), keep)


async def read_logs(
    open_stream: OpenStream, state: ClusterState, release_id: str
) -> list[failure_logs.TaskLog]:
    """Return a failed release's logs from any manager.

    Raises Unavailable if none are found while some manager does not answer.
    """
    found: dict[str, failure_logs.TaskLog] = {}

    async def read(node: Node) -> str:
        reply = await call_node(
            open_stream, node, failure_logs.READ, failure_logs.Request(release=release_id)
        )
        found.update((log.service, log) for log in reply.tasks)
        return ""

    problems = await ask_each(_log_keepers(state), read)
    if problems and not found:
        raise Unavailable(min(problems.values()))
    return list(found.values())


async def with_route_check(
    open_stream: OpenStream, now: int, state: ClusterState, release: Release
) -> Release:
    """Return a release that is about to start, with a baseline of how its stack's routes answer now."""
    changed = {step.service_name for step in steps.decode(release.steps)} - {""}
    queries = baseline.queries(state, release, changed)
    samples = await sample_routes(open_stream, state, queries, BASELINE_TIMEOUT)
    found = baseline.from_samples(now, state, release, changed, samples)
    return structs.replace(release, route_check=RouteCheck(baselines=found)) if found else release


async def sample_routes(
    open_stream: OpenStream, state: ClusterState, queries: Mapping[str, Query], timeout: float
) -> dict[str, Sample]:
    """Return a sample for each query. A task is probed by its own node, for at most `timeout` seconds."""
    samples = {name: Sample() for name in queries}
    owners = {key: name for name, query in queries.items() for key in query.counted}

    async def count(node: Node) -> str:
        totals = await call_node(open_stream, node, traffic.READ, traffic.Query(tuple(owners)))
        for key, name in owners.items():
            samples[name].traffic[node.id, key] = totals.tasks.get(key, traffic.TaskTraffic())
        return ""

    async def probe(name: str) -> None:
        samples[name].statuses.update(await probe_tasks(open_stream, state, queries[name], timeout))

    if owners:
        await asyncio.gather(ask_each(filter(is_reachable, state.nodes), count), *map(probe, queries))
    return samples


async def with_snapshot(
    control: kept_data.Control, state: ClusterState, steps: list[Step], *, rollback: bool = False
) -> list[Step]:
    """Wait for the snapshot before a release, and add its notes to the last service's step.

    Raises ClusterError.
    """
    need = release_data.need(state, (step.command for step in steps if step.command), rollback=rollback)
    if need is None:
        return steps
    kept = await kept_data.before_release(control, need)
    last = [step for step in steps if step.kind == "service" and step.command][-1]
    notes: list[str] = []
    if kept.volumes and not rollback:
        notes += _undo_notes(await control.read_state(), need.scope.stack, kept)
    reported = replace(last, notes=(*last.notes, *notes), warnings=(*last.warnings, *kept.warnings))
    return [reported if step is last else step for step in steps]


def _undo_notes(state: ClusterState, stack: str, kept: kept_data.Kept) -> list[str]:
    """Return the command that undoes a release that is about to begin, or why none would work."""
    stored = {(one.name, one.node_id) for one in kept.volumes}
    if reason := coverage.why_not_undoable(state, stack, stored, state.at + 1):
        return [f"a rollback cannot return all of this stack's data: {reason}"]
    return list(undo.before_release(state, stack, kept.id))
