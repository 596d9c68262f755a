"""The list of all commands. Only managers import it."""

from __future__ import annotations

from swarmpy.plan.admission import certificates, grants, snapshots, users
from swarmpy.plan.admission.admit import CORE
from swarmpy.plan.admission.declaration import CommandTable
from swarmpy.plan.notifications import admission as notifications
from swarmpy.plan.releases import admission as releases
from swarmpy.plan.tunnels import commands as tunnels

COMMANDS = CommandTable(
    CORE,
    certificates.COMMANDS,
    grants.COMMANDS,
    notifications.COMMANDS,
    releases.COMMANDS,
    snapshots.COMMANDS,
    tunnels.COMMANDS,
    users.COMMANDS,
)
