"""Stack deployment: computes the steps that bring a stack to its desired state.

Every command is first admitted on a draft of the cluster state. A stack with any invalid part is therefore
rejected before anything changes, and the same pass yields the diff for `stack deploy --plan`. The steps name
every change, and every difference from the stack that remains afterwards.
"""

from swarmpy.features.stacks.plan.deploy.model import (
    Bind,
    Difference,
    OptionalKeys,
    Stack,
    StackError,
    Step,
    Survey,
)
from swarmpy.features.stacks.plan.deploy.planner import plan

__all__ = [
    "Bind",
    "Difference",
    "OptionalKeys",
    "Stack",
    "StackError",
    "Step",
    "Survey",
    "plan",
]
