"""When a node runs a task's `post_start` hooks, and what their outcome means for the task."""

from swarmpy.model.labels.lifecycle_hooks import POST_START, Hook, hooks_of
from swarmpy.model.specs import template_view
from swarmpy.plan.agent.tasks.model import Container, LocalTask, RunHook


def _remaining(local: LocalTask) -> tuple[Hook, ...]:
    """Return the hooks that have yet to pass. As in Compose, none runs after one that has failed."""
    hooks = hooks_of(template_view(local.assigned.template).container.labels, POST_START)
    return () if local.hook_error else hooks[local.hooks_passed :]


def next_hook(local: LocalTask, container: Container) -> tuple[RunHook, ...]:
    """Return the hook that a starting task runs now. It may need the task's networks."""
    hooks = _remaining(local)
    if not hooks or container.state != "running" or not container.network_ready:
        return ()
    return (RunHook(local.id, container.id, local.hooks_passed + 1, hooks[0]),)


def describe_wait(local: LocalTask) -> str:
    """Return the hook that the task waits for, or ""."""
    return f"post_start hook {local.hooks_passed + 1} has not ended" if _remaining(local) else ""


def fatal_error(local: LocalTask) -> str:
    """Return the error of a hook that fails the task, or ""."""
    return local.hook_error if local.assigned.hooks_must_pass else ""
