"""Lists where a stack departs from today's defaults without its file saying so."""

from collections.abc import Iterator, Mapping

from swarmpy.features.stacks.plan import reading
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.features.stacks.plan.settings.report import Item
from swarmpy.model.labels.compose import DOCKER_READING_LABEL
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.admission import default_labels
from swarmpy.plan.lookup.stacks import is_followed
from swarmpy.plan.settings.specs import running_specs
from swarmpy.state.cluster_state import ClusterState


def listed(state: ClusterState, stack: str) -> Iterator[Item]:
    """Yield the services' labels that preserve earlier defaults, what has Docker's reading, and the override
    choice.
    """
    running = running_specs(state, stack)
    for name, spec in sorted(running.items()):
        for default in default_labels.ALL:
            if default.is_on(spec):
                yield Item(name, "default", "", default.effect, default.ending(name))
    follow = state.follows.get(stack)
    origin = follow.parent if follow and follow.parent else stack
    if running and reading.keeps(state, origin) != "nothing":
        yield from _docker_reading(state, origin, running)
    yield from _override(state, stack)


def _override(state: ClusterState, stack: str) -> Iterator[Item]:
    if (choice := stored.of(state, stack).override) is None:
        return
    verb = "deploy"
    if is_followed(state, stack):
        verb = "follow"
        settings = state.follows[stack].settings
        # The choice then makes no difference to a followed stack.
        if not choice.is_read or (settings and settings.files):
            return
    summary = f"{choice.override} is {'read' if choice.is_read else 'skipped'} when no file is named"
    files = [choice.base] if choice.is_read else [choice.base, choice.override]
    flags = " ".join(f"-c {name}" for name in files)
    yield Item("", "override", "", summary, f"swarmpy stack {verb} {flags} {stack}")


def _docker_reading(state: ClusterState, stack: str, running: Mapping[str, ServiceSpec]) -> Iterator[Item]:
    subject = "overrides of volumes and networks, and COMPOSE_FILE,"
    has_env_files = is_followed(state, stack) and state.follows[stack].compose_env_files
    if reading.of_stack(state, stack) == "docker":
        subject = "overrides" if has_env_files else "env files and overrides"
    verb = "follow" if is_followed(state, stack) else "deploy -c FILE"
    command = f"swarmpy stack {verb} --read-as-compose {stack}"
    yield Item("", "reading", "", f"{subject} are read as by docker stack deploy", command)
    for name, spec in sorted(running.items()):
        if DOCKER_READING_LABEL in spec.labels:
            yield Item(name, "reading", "", "some of its keys are read as by docker stack deploy", command)
