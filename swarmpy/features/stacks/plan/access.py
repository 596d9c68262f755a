"""The checks of a deployer's stack that come before its plan.

Planning asks the nodes about bind sources and compares the content of secrets. Neither may happen for what
the stack has no right to. The plan's commands are then checked like any others.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from swarmpy.features.stacks.plan.deploy import Stack, StackError, Step, binds
from swarmpy.features.stacks.plan.deploy.bind_placement import checked_mounts
from swarmpy.model.errors import ClusterError, PermissionDenied
from swarmpy.model.grants import Grant
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import User
from swarmpy.model.specs import (
    FileSpec,
    Mount,
    NetworkSpec,
    ServiceSpec,
    file_view,
    network_view,
    service_view,
)
from swarmpy.plan.access import fields, specs
from swarmpy.plan.access.ownership import Owner, stack_of
from swarmpy.plan.http_routes.admission import check_own_ports
from swarmpy.state.cluster_state import ClusterState


@contextmanager
def _about(kind: str, name: str) -> Iterator[None]:
    try:
        yield
    except ClusterError as error:
        raise StackError(kind, name, error) from None


def prepare(state: ClusterState, user: User, stack: Stack) -> Stack:
    """Return the stack with the project's files as configs where it may not bind them. Raises StackError."""
    owner = Owner(state, stack.name)

    def may_not_bind(spec: ServiceSpec, mount: Mount, _name: str) -> bool:
        old = state.service_named(spec.name)
        present = old is not None and mount in old.requested.view.task_template.container.mounts
        return not present and not owner.has_grant(fields.bind_grant(spec.task_template.container, mount))

    stack = binds.ship(stack, may_not_bind)
    declared: list[tuple[str, NetworkSpec | FileSpec]] = [
        ("network", network_view(one)) for one in stack.networks
    ]
    declared += ((kind, file_view(text)) for kind, text, _ in stack.files)
    names = {Grant(kind, spec.name) for kind, spec in declared}  # they are checked when they are created
    for kind, spec in declared:
        with _about(kind, spec.name):
            _check_member(state, stack.name, kind, spec.name, spec.labels.get(NAMESPACE_LABEL))
    for service in (service_view(text) for text, _ in stack.services):
        with _about("service", service.name):
            _check_member(state, stack.name, "service", service.name, service.labels.get(NAMESPACE_LABEL))
            check_own_ports(state, service)  # a grant for such a port would not help
            old = state.service_named(service.name)
            try:
                specs.check_additions(state, user, old and old.requested, service, declared=names)
            except PermissionDenied as error:
                mounts = (one for one in checked_mounts(service) if may_not_bind(service, one, ""))
                raise PermissionDenied(_about_project_paths(stack, mounts) + error.message) from None
    return stack


def _about_project_paths(stack: Stack, mounts: Iterable[Mount]) -> str:
    """Return advice if a refused mount is in the client's project. A grant would not bring it to a node."""
    paths = (stack.binds[mount.source].project_path for mount in mounts if mount.source in stack.binds)
    if not (path := next(filter(None, paths), "")):
        return ""
    return (
        f"the project's {path[:150]!r} is not sent to the nodes, as it is no small read-only file: copy it "
        "into the image, or use a named volume. To bind a node's own path: "
    )


def _check_member(state: ClusterState, stack: str, kind: str, name: str, label: str | None) -> None:
    if label != stack:
        raise PermissionDenied(f"Labels[{NAMESPACE_LABEL}] must be {stack}")
    if (found := state.named(REGISTRY[kind], name)) is not None and stack_of(found) != stack:
        external = f", or declare it as external, which needs the grant {kind}={name}" * (kind != "service")
        raise PermissionDenied(
            f"Name: it exists, and is not part of stack {stack}: use another name{external}"
        )


def check_directories(state: ClusterState, stack: str, steps: list[Step]) -> None:
    """Check the steps that create a directory on a node, which are no commands. Raises StackError."""
    owner = Owner(state, stack)
    for step in (step for step in steps if step.kind == "directory"):
        if not owner.has_grant(needed := Grant("bind", step.name)):
            raise StackError(step.kind, step.name, specs.refusal(stack, [fields.Need("creating it", needed)]))
