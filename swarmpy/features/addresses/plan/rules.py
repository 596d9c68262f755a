"""What addresses add to the cluster's rules."""

from __future__ import annotations

from swarmpy.features.addresses.plan import admission
from swarmpy.plan.rules import Rules

RULES = Rules(
    commands=(*admission.COMMANDS,),
    problems=(),
    risks=(),
)
