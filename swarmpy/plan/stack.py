"""The names that version 0.3.0 exported here. Their code is in swarmpy/features/stacks.

Nothing in swarmpy imports this module. It finds the features by name, because the core does not import them.
"""

from functools import partial
from pkgutil import resolve_name

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.plan.access.admission import admit_step

__all__ = ["NAMESPACE_LABEL", "Bind", "Difference", "Stack", "StackError", "Step", "Survey", "plan"]

_FEATURES = ("routes.feature:Routes", "wireguard.feature:WireGuard", "stacks.feature:Stacks")
"""The features whose rules apply to the steps of a deployment."""
_rules = resolve_name("swarmpy.node.feature:rules_of")(
    [resolve_name(f"swarmpy.features.{name}") for name in _FEATURES]
)
_deploy = resolve_name("swarmpy.features.stacks.plan.deploy")

Bind = _deploy.Bind
Difference = _deploy.Difference
Stack = _deploy.Stack
StackError = _deploy.StackError
Step = _deploy.Step
Survey = _deploy.Survey
plan = partial(_deploy.plan, admit=partial(admit_step, _rules))
