"""Stops a release that would replace a container in which a task has written a SQLite database."""

import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.features.stacks.plan.deploy.model import Step
from swarmpy.model import storage
from swarmpy.model.choices import KEEP, SCRATCH
from swarmpy.model.commands import UpdateService
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Service, Task
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup.choices import values
from swarmpy.plan.lookup.predecessors import predecessors
from swarmpy.plan.nodes.status import is_usable
from swarmpy.plan.orchestrator.probe_history import last_to_run
from swarmpy.plan.orchestrator.slots import new_task, service_slots
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes import kept
from swarmpy.plan.volumes.homes import allows
from swarmpy.state.cluster_state import ClusterState

MAX_FOLDERS = 4
"""Folders that one error names."""
_UNSEARCHED = "a task could not be searched for SQLite databases outside its mounts, which it would lose"


class Replaced(NamedTuple):
    """A task whose container the release discards.

    `successor` is the task that the step's spec starts on the same node, or None if it starts none there.
    """

    service: Service
    task: Task
    successor: Task | None


def replaced_tasks(state: ClusterState, steps: Sequence[Step]) -> Iterator[Replaced]:
    """Yield the last task of each slot that the steps replace, except on a node that is down or drained."""
    created = {step.name for step in steps if (step.kind, step.action) == ("service", "create")}
    for step in steps:
        service = state.services.get(step.id)
        if service is None or service.view.is_job or not (step.restarts or step.name in created):
            continue
        for slot in service_slots(state, service):
            task = last_to_run(slot.tasks)
            if not slot.live or task is None or not is_usable(state.nodes.get(task.node_id)):
                continue
            successor = None
            if isinstance(step.command, UpdateService):
                wanted = replace(service, spec=step.command.spec)
                successor = new_task(state.at, state, wanted, slot, origin="stack")
            if successor is None or not allows(state, successor, task.node_id):
                yield Replaced(service, task, None)
            # A successor with predecessors restarts their container in place, and so loses nothing.
            elif not predecessors(state, successor):
                yield Replaced(service, task, successor)


def check(
    state: ClusterState, replaced: Iterable[Replaced], found: Mapping[str, Sequence[str]]
) -> dict[str, str]:
    """Raise FailedPrecondition if a database in `found` (by task ID) is neither kept nor marked as scratch.

    Return warnings by service ID: for a task that was not searched, or in place of the error while the
    cluster's upgrade does not allow those choices yet.
    """
    errors: dict[tuple[str, str], str] = {}
    warnings: dict[str, str] = {}
    again = "deploy again"
    for item in replaced:
        name = item.service.name
        copied = kept.image_mounts(item.successor.template) if item.successor else {}
        settled = {*values(state, SCRATCH, name), *(copied.keys() & values(state, KEEP, name))}
        if item.task.id not in found:
            warnings.setdefault(item.service.id, _UNSEARCHED)
        for path in (one for one in found.get(item.task.id, ()) if not storage.overlaps(one, settled)):
            if gate_is_open(state):
                errors.setdefault((name, posixpath.dirname(path)), _describe(state, item, path))
            else:
                warnings[item.service.id] = (
                    f"each release loses the SQLite database {path}: it is in no mount"
                )
        if stack_of(item.service) in state.follows:
            again = f"run 'swarmpy stack follow {stack_of(item.service)}'"
    if errors:
        raise FailedPrecondition(". ".join([*list(errors.values())[:MAX_FOLDERS], f"Then {again}"]))
    return warnings


def _describe(state: ClusterState, item: Replaced, path: str) -> str:
    """Return the error text: what would be lost, and the commands to keep it or to mark it as scratch.

    If a new mount will cover the database, only the file is marked as scratch, not its folder.
    """
    name = item.service.name
    folder = posixpath.dirname(path)
    mounted = kept.mounted_paths(item.successor.template) if item.successor else ()
    is_hidden = storage.overlaps(path, mounted)
    keep = f"Keep {folder} as a volume, with its content, with '{KEEP.command(name, folder)}'"
    if folder == "/" or not kept.may_keep(state, item.service):
        need = "a folder other than /" if folder == "/" else "the volume affinity auto"
        keep = f"A volume needs {need}, so fetch it with 'swarmpy cp {item.task.name}:{path} .'"
    elif is_hidden or item.successor is None:
        keep += f" and 'swarmpy service restart {name}'"
    scratch = SCRATCH.command(name, path if is_hidden or folder == "/" else folder)
    return (
        f"service {name} has written the SQLite database {path} outside its mounts, and this release would "
        f"lose it. {keep}; or call it scratch with '{scratch}'"
    )
