"""Lists where a stack departs from today's defaults without its file saying so."""

from collections.abc import Iterator

from swarmpy.features.stacks.plan import reading
from swarmpy.features.stacks.plan.settings.report import Item
from swarmpy.plan.admission import default_labels
from swarmpy.plan.lookup.stacks import is_followed
from swarmpy.plan.settings.specs import running_specs
from swarmpy.state.cluster_state import ClusterState


def listed(state: ClusterState, stack: str) -> Iterator[Item]:
    """Yield the services' labels for defaults, and then Docker's reading if the stack has it."""
    running = running_specs(state, stack)
    for name, spec in sorted(running.items()):
        for default in default_labels.ALL:
            if default.is_on(spec):
                yield Item(name, "default", "", default.effect, default.ending(name))
    follow = state.follows.get(stack)
    origin = follow.parent if follow and follow.parent else stack
    if not running or reading.of_stack(state, origin) != "docker":
        return
    subject = "env files and overrides"
    verb = "deploy -c FILE"
    if is_followed(state, origin):
        verb = "follow"
        if state.follows[origin].compose_env_files:
            subject = "overrides"
    command = f"swarmpy stack {verb} --read-as-compose {origin}"
    yield Item("", "reading", "", f"{subject} are read as by docker stack deploy", command)
