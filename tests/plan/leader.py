"""The leader's admission and audit lines, with the table of all commands."""

from functools import partial

from swarmpy.plan import audit
from swarmpy.plan.admission import leader
from swarmpy.plan.commands import COMMANDS

admit = partial(leader.admit, table=COMMANDS)
describe_command = partial(audit.describe_command, table=COMMANDS)
