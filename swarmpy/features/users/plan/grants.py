"""Admission of changes to a stack's grants."""

from swarmpy.features.users.plan.admission import check_stack_name
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.objects import StackGrants
from swarmpy.plan.declaration import Admitted, Declaration
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.model import grants

MAX_GRANTS = 200


def update(_now: int, state: ClusterState, command: c.UpdateGrants) -> Admitted:
    """Add and remove grants. The stack need not exist. Raises ClusterError."""
    stack = command.stack
    check_stack_name(stack)
    found = state.grants.get(stack)
    present = set(found.grants if found else ())
    try:
        added = [grants.parse(text) for text in command.add]
        removed = {text if text in present else str(grants.parse(text)) for text in command.remove}
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    if missing := sorted(removed - present):  # a typing error must not look like a withdrawn permission
        raise NotFound(f"stack {stack} has no grant {missing[0]}: see 'swarmpy grant ls {stack}'")
    wanted = (present - removed) | set(map(str, added))
    if len(wanted) > MAX_GRANTS:
        raise InvalidArgument(f"a stack can have at most {MAX_GRANTS} grants: use ranges and wildcards")
    warnings = [
        f"with {grant}, the deployers of stack {stack} can {risk}"
        for grant in added
        if (risk := grants.risk_of(grant))
    ]
    if removed:
        warnings.append("services keep what they were deployed with: update or remove those that should not")
    changes: list[Change] = []
    if wanted != present:
        item = StackGrants(id=stack, grants=tuple(sorted(wanted)))
        changes.append(Put(item, "grants updated") if wanted else Delete("grant", stack, "grants updated"))
    return changes, c.Result(id=stack, warnings=tuple(warnings))


COMMANDS = (Declaration(c.UpdateGrants, update),)
