"""The leader's admission and audit lines, with the table of all commands."""

from functools import partial

from swarmpy.plan import audit
from swarmpy.plan.access import leader
from tests.features.rules import RULES

admit = partial(leader.admit, rules=RULES)
describe_command = partial(audit.describe_command, rules=RULES)
