"""The risk that stacks share a directory, because each has a grant for the same relative path."""

import shlex
from collections.abc import Iterator

from swarmpy.model.grants import is_in_checkout
from swarmpy.model.project_mounts import below
from swarmpy.plan.lookup.grants import granted_to
from swarmpy.plan.lookup.stacks import is_followed
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.releases.history import stack_of
from swarmpy.state.cluster_state import ClusterState


def shared_path_risks(facts: Facts) -> Iterator[Problem]:
    """Yield a risk for each stack that may bind a path which another may bind too, in whole or in part."""
    claims = sorted({(stack, path) for stack, path in _claims(facts.state) if is_in_checkout(path)})
    for stack, path in claims:
        overlapping = {name for name, one in claims if one == path or below(one, path) or below(path, one)}
        if not (others := sorted(overlapping - {stack})):
            continue
        grants = [str(grant) for grant in granted_to(facts.state, stack) if grant.value == path]
        commands = [f"swarmpy stack follow {stack}"]
        if grants:
            commands.insert(0, shlex.join(["swarmpy", "grant", "rm", stack, *grants]))
        listed = "' and '".join(commands)
        yield Problem(
            kind="shared-path",
            subject=f"{stack}:{path}",
            name=stack,
            severity="warning",
            label="Shares a directory with another stack",
            detail=f"on each node, its files in {path} are also those of stack {', '.join(others)}",
            fix=f"run '{listed}', which says how to bring the data into a volume of the stack",
            stack=stack,
        )


def _claims(state: ClusterState) -> Iterator[tuple[str, str]]:
    """Yield (stack, path) for the bind grants, and for the bind mounts, which outlast their grants."""
    for stack in state.grants.rows:
        yield from ((stack, one.value) for one in granted_to(state, stack) if one.kind in ("bind", "bind-ro"))
    for service in state.services:
        stack = stack_of(service)
        if is_followed(state, stack):
            mounts = service.view.task_template.container.mounts
            yield from ((stack, mount.source) for mount in mounts if mount.type == "bind")
