"""Chooses the task to kill on a node that is about to stall. docs/design/memory.md gives the reasons."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarmpy.features.memory.plan import growth
from swarmpy.features.memory.plan.growth import OTHER, Sample
from swarmpy.features.memory.plan.pressure import MIB, Danger
from swarmpy.model.labels.engine_options import SOFT_MEMORY_LIMIT, options_of
from swarmpy.model.messages import AssignedTask
from swarmpy.model.specs import template_view

MIN_GROWTH = 16 * MIB
"""A service counts as growing only if its tasks on the node have together grown by at least this much."""
MIN_CAUSE = 32 * MIB
"""The suspected tasks must together have grown by at least this much to count as the cause of a shortage."""
MIN_WRITER_GROWTH = 96 * MIB
"""A volume's only writer, such as a database, must have grown by more than this before it may be killed.

A healthy database briefly takes smaller amounts. For example, PostgreSQL takes 64 MiB to build an index.
"""
STILL_GROWING = 2.0
"""A volume's only writer may be killed only if it has grown within this many seconds."""
NEVER_KILL = -1000


@dataclass(frozen=True, slots=True)
class Candidate:
    """What matters about a running task, apart from its use."""

    id: str
    service_id: str
    reservation: int = 0
    oom_score_adj: int = 0
    is_only_writer: bool = False


def candidates(tasks: Sequence[AssignedTask], volumes: Mapping[str, Sequence[str]]) -> list[Candidate]:
    """Describe the running tasks. `volumes` has those that the Engine has mounted read-write, by task ID."""
    written = {task.id: {*volumes.get(task.id, ()), *_written_paths(task)} for task in tasks}
    writers = Counter(name for names in written.values() for name in names)
    found = []
    for task in tasks:
        template = template_view(task.template)
        writes_alone = any(writers[name] == 1 for name in written[task.id])
        soft_limit = options_of(template.container.labels).get(SOFT_MEMORY_LIMIT, 0)
        candidate = Candidate(
            task.id,
            task.service_id,
            reservation=max(template.resources.reservations.memory_bytes, int(soft_limit)),
            oom_score_adj=template.container.oom_score_adj,
            is_only_writer=writes_alone or bool(task.exclusive_volumes),
        )
        found.append(candidate)
    return found


def _written_paths(task: AssignedTask) -> list[str]:
    mounts = template_view(task.template).container.mounts
    return [mount.source for mount in mounts if mount.type == "bind" and not mount.read_only]


def choose(history: Sequence[Sample], tasks: Sequence[Candidate], danger: Danger, total: int) -> str | None:
    """Return the ID of the task to kill, or None if none of `tasks` causes the shortage.

    `total` is the node's memory in bytes.
    """
    if not danger:
        return None
    killable = [task for task in tasks if _may_kill(task, history[-1])]
    grown = growth.growths(history)
    grown |= _slow_leaks(history, [task for task in killable if not task.is_only_writer], grown)
    growing = _growing(killable, grown)
    spared = [grown[key] for key in grown.keys() - {task.id for task in growing}]
    needed = max(MIN_CAUSE, *spared)

    suspects = [task for task in growing if not task.is_only_writer]
    explained = sum(grown[task.id] for task in suspects)
    writers = [task for task in growing if task.is_only_writer and _is_suspect_writer(history, task, grown)]
    by_writers = sum(grown[task.id] for task in writers)
    if danger is Danger.EXHAUSTED:
        explained += by_writers
        suspects = suspects or writers
    else:  # a database that is filling its buffers may stop in time, and then no task needs to be killed
        needed = max(needed, by_writers)
    if explained < needed:
        return None
    return max(suspects, key=lambda task: grown[task.id] + task.oom_score_adj * total // 1000).id


def _may_kill(task: Candidate, sample: Sample) -> bool:
    return task.oom_score_adj != NEVER_KILL and sample.use(task.id) > task.reservation


def _slow_leaks(
    history: Sequence[Sample], tasks: Sequence[Candidate], grown: Mapping[str, int]
) -> dict[str, int]:
    """Return the bytes that each service has slowly leaked, under the ID of the service's largest task.

    A leak is left out if any task, or the rest of the node, has recently grown by more.

    A slow leak takes only a little of the node's last free memory. Without this rule, the next task to start
    would be blamed for the shortage.
    """
    last = history[-1]
    earlier = growth.before(history, growth.LEAK_TIME)
    recent = [last.use(key) - earlier.use(key) for key in grown]
    found = {}
    for service_id in {task.service_id for task in tasks}:
        keys = [task.id for task in tasks if task.service_id == service_id]
        largest = max(keys, key=last.use)
        leaked = growth.slow_leak(history, keys)
        if leaked > max([grown[largest], *recent]):
            found[largest] = leaked
    return found


def _growing(tasks: Sequence[Candidate], grown: Mapping[str, int]) -> list[Candidate]:
    """Return the tasks that have grown, and whose service has grown by at least `MIN_GROWTH` in total.

    The threshold applies to the service, because a leak may be spread over many replicas.
    """
    by_service: Counter[str] = Counter()
    for task in tasks:
        by_service[task.service_id] += grown[task.id]
    return [task for task in tasks if grown[task.id] and by_service[task.service_id] >= MIN_GROWTH]


def _is_suspect_writer(history: Sequence[Sample], task: Candidate, grown: Mapping[str, int]) -> bool:
    """Return whether a volume's only writer has grown enough to be blamed for the shortage.

    It must still be growing, and must have grown by more than `MIN_WRITER_GROWTH`. It must also have grown by
    more than everything outside the tasks together, such as the process that takes a snapshot.
    """
    last = history[-1]
    by_others = last.use(OTHER) - growth.decline(history)[0].use(OTHER)
    still_grows = last.use(task.id) > growth.before(history, STILL_GROWING).use(task.id)
    return still_grows and grown[task.id] > max(by_others, MIN_WRITER_GROWTH)
