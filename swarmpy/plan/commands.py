"""The list of all commands. Only managers import it."""

from __future__ import annotations

from swarmpy.features.notifications.plan import admission as notifications
from swarmpy.features.routes.plan import certificate_admission
from swarmpy.features.snapshots.plan import admission
from swarmpy.features.stacks.plan.releases import admission as releases
from swarmpy.features.users.plan import admission as users
from swarmpy.features.users.plan import grants
from swarmpy.features.wireguard.plan import commands as tunnels
from swarmpy.plan.admission.admit import CORE
from swarmpy.plan.admission.declaration import CommandTable

COMMANDS = CommandTable(
    CORE,
    certificate_admission.COMMANDS,
    grants.COMMANDS,
    notifications.COMMANDS,
    releases.COMMANDS,
    admission.COMMANDS,
    tunnels.COMMANDS,
    users.COMMANDS,
)
