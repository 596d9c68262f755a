"""Shows the built-in snapshots' password when a cluster begins, and before its last manager leaves."""

import sys
from contextlib import suppress

from swarmpy.cli.format.output import echo, warn
from swarmpy.client.api import Client
from swarmpy.client.errors import CommandError
from swarmpy.model.restic import BUILT_IN

TIMEOUT = 10.0


def show_at_init(client: Client, *, is_new: bool) -> None:
    """Show it to a person. The output of a script may end up in a log."""
    if is_new and sys.stdout.isatty():
        with suppress(CommandError):  # the cluster exists by now, and the rest must be printed
            _show(
                client,
                "Volumes get hourly snapshots. To restore them after the loss of all managers, you need",
            )
            return
    warn("\nVolumes get hourly snapshots. Keep the output of 'swarmpy snapshot password' off this machine.")


def show_before_leaving(host: str) -> None:
    """Show it if this is the last manager, which erases it. A script gets it only if nobody has it yet."""
    client = Client(host, timeout=TIMEOUT)
    with suppress(CommandError):  # a broken manager must be able to leave
        swarm = client.get("/info")["Swarm"]
        if not swarm.get("ControlAvailable") or swarm.get("Managers") != 1:
            return
        settings = client.get("/swarmpy/v1/snapshot-settings")["settings"] or {}
        if settings.get("location") != BUILT_IN or not settings.get("has_snapshots"):
            return
        if sys.stdout.isatty() or not settings["password_shown"]:
            _show(
                client,
                "The snapshots stay on the nodes' disks. To restore them without this manager, you need",
            )


def _show(client: Client, introduction: str) -> None:
    password = client.call("POST", "/swarmpy/v1/snapshot-password")["password"]
    echo(
        f"\n{introduction}\nthis password:\n\n    {password}\n\n"
        "Store it in a password manager, not on this machine."
    )
