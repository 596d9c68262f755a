"""The report of `swarmpy doctor --cluster`: problems, risks, the nodes' own findings and simulated losses."""

import asyncio
import time
from collections.abc import Awaitable, Generator, Sequence

from swarmpy.api import host_names, lookup
from swarmpy.api.render import Json
from swarmpy.api.summary import problem_row
from swarmpy.model import decoding
from swarmpy.model.calls import Empty
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.disks import USAGE, NodeUsage
from swarmpy.model.streams.doctor import EXAMINE, Time
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems import survival
from swarmpy.plan.problems.hosts import Answers, Offset, host_problems
from swarmpy.plan.problems.memory import MemoryUse
from swarmpy.plan.problems.registry import find_problems, worst_first
from swarmpy.plan.problems.risks import RISKS
from swarmpy.plan.problems.services import StatusCache
from swarmpy.plan.rules import Rules
from swarmpy.plan.types import IncrementalWork
from swarmpy.plan.volumes.waits import listed
from swarmpy.ports import Clock, ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import call_node, open_call
from swarmpy.streams.fan_out import ask_each

TIME_SLICE = 0.005
"""Seconds of computing before other work gets a turn on the event loop."""
CAVEAT = "Losses are simulated with reservations and current memory use, not CPU use. Nothing was changed."
_SIMULATION = "the simulation of losses"


async def _noted[T](waits: list[str], what: str, step: Awaitable[T]) -> T:
    waits.append(what)
    try:
        return await step
    finally:
        waits.remove(what)


async def report(
    control: ControlPlane, clock: Clock, rules: Rules, without: Sequence[str], waits: list[str]
) -> Json:
    """Examine the whole cluster, or only the loss of the nodes `without`. Raises ClusterError.

    Meanwhile, `waits` names the steps in progress.
    """
    state, managers = await _noted(waits, "the leader", control.read_state_and_managers())
    wall = clock.now()
    cache = StatusCache()
    facts = Facts(max(wall, state.at), wall, state, managers.leader, managers.reachable, cache.statuses)
    nodes = list({node.id: node for node in (lookup.node(state, name) for name in without)}.values())
    use, unmeasured = await _measure_memory(control, state, nodes or list(state.nodes), waits)
    if nodes:
        problems = await _noted(waits, _SIMULATION, in_slices(survival.without(facts, nodes, use)))
    else:
        answers, problems, dns_risks = await asyncio.gather(
            _ask_nodes(control, clock, state, waits),
            _noted(waits, _SIMULATION, in_slices(examine(facts, cache, rules, use))),
            _noted(waits, "DNS", _check_dns(state, rules)),
        )
        problems += host_problems(state, answers)
        problems += dns_risks
    return {
        "healthy": all(problem.severity != "critical" for problem in problems),
        "findings": [problem_row(problem) for problem in worst_first(problems)],
        "without": [node.hostname for node in nodes],
        "nodes": len(state.nodes),
        "services": len(state.services),
        "caveat": f"{CAVEAT} Memory use is unknown on {unmeasured}." if unmeasured else CAVEAT,
    }


def examine(facts: Facts, cache: StatusCache, rules: Rules, use: MemoryUse) -> survival.Steps:
    """Return all that follows from the cluster state. `cache` holds the statuses of `facts`."""
    yield from cache.refresh(facts.now, facts.state)
    problems: list[Problem] = find_problems(facts, rules)
    for source in (*RISKS, *rules.risks):
        yield
        problems += source(facts)
    return problems + (yield from survival.each_node(facts, use))


async def in_slices[T](steps: Generator[None, None, T]) -> T:
    """Run a computation to its result, and give other work a turn between its steps."""
    since = time.monotonic()
    work = IncrementalWork(steps)
    for _ in work:
        if time.monotonic() - since >= TIME_SLICE:
            await asyncio.sleep(0)
            since = time.monotonic()
    return work.result


async def _measure_memory(
    control: ControlPlane, state: ClusterState, lost: Sequence[Node], waits: list[str]
) -> tuple[MemoryUse, str]:
    """Measure all nodes, and the tasks of the `lost` ones. Also name the nodes that did not report."""
    hosts: dict[str, NodeUsage] = {}

    async def ask(node: Node) -> str:
        usage = call_node(control.open_stream, node, USAGE, Empty())
        hosts[node.id] = await _noted(waits, f"the memory use of node {node.hostname}", usage)
        return ""

    tasks = (task for node in filter(is_reachable, lost) for task in state.tasks_on(node.id))
    running = [task for task in tasks if task.status.state == TaskState.RUNNING]
    failures, usage = await asyncio.gather(
        ask_each(filter(is_reachable, state.nodes), ask),
        _noted(waits, "the tasks' memory use", control.usage(state, running)),
    )
    sizes = {
        key: max(0, sample.counters.memory_bytes - sample.counters.cache_bytes)
        for key, sample in usage.samples.items()
    }
    return MemoryUse(hosts, sizes), listed(state.nodes[key].hostname for key in failures | usage.missing)


async def _check_dns(state: ClusterState, rules: Rules) -> list[Problem]:
    names = [name for check in rules.dns_checks for name in check.names(state)]
    answers = await host_names.resolve_all(names)
    return [risk for check in rules.dns_checks for risk in check.risks(state, answers)]


async def _ask_nodes(control: ControlPlane, clock: Clock, state: ClusterState, waits: list[str]) -> Answers:
    answers = Answers()

    async def ask(node: Node) -> str:
        if not is_reachable(node):
            return "the node is down"
        async with open_call(control.open_stream, node, EXAMINE, Empty()) as stream:
            sent, started = clock.now(), clock.monotonic()
            await stream.send({})
            theirs = decoding.convert(await stream.recv(), Time).now
            half = int((clock.monotonic() - started) * SECOND / 2)
            answers.offsets[node.id] = Offset(theirs - sent - half, half)
            answers.findings[node.id] = (await stream.reply()).findings
        return ""

    answers.failures = await ask_each(
        state.nodes, lambda node: _noted(waits, f"the checks on node {node.hostname}", ask(node))
    )
    return answers
