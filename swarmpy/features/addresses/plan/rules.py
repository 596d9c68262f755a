"""What addresses add to the cluster's rules."""

from __future__ import annotations

from swarmpy.features.addresses.plan import admission, dns_admission, dns_problems, public_addresses
from swarmpy.plan.rules import Rules

RULES = Rules(
    commands=(*admission.COMMANDS, *dns_admission.COMMANDS),
    amendments=(public_addresses.check_label,),
    problems=(dns_problems.dns_problems,),
    risks=(),
)
