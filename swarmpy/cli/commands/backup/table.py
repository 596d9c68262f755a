"""Command definitions for `swarmpy backup` and `swarmpy restore`."""

from __future__ import annotations

from swarmpy.cli.commands.swarm.table import ADDRESS_FLAGS, AVAILABILITY
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, DURATION, STRING
from swarmpy.features.snapshots.cli.table import CREDENTIAL_FLAGS, SNAPSHOT_CHOICE

PASSPHRASE_FILE = Flag(
    "passphrase-file", STRING, 'Read the passphrase from the first line of a file ("-" for stdin)'
)

GROUP = CommandGroup(
    "backup",
    "Back up and restore the cluster state",
    (
        Command(
            "backup",
            "Write an encrypted backup of the cluster state",
            "swarmpy.cli.commands.backup.handlers:backup",
            args="FILE|-",
            count=(1, 1),
            flags=(PASSPHRASE_FILE, Flag("quiet", BOOL, "Print only errors", short="q")),
            examples={
                "Write the cluster state to a file; 'swarmpy snapshot' also covers volumes": (
                    "swarmpy backup cluster.backup"
                ),
            },
        ),
        Command(
            "restore",
            "Restore a cluster from a backup or snapshot, with this node as its only manager",
            "swarmpy.cli.commands.backup.handlers:restore",
            args="[FILE|-]",
            count=(0, 1),
            flags=(
                *ADDRESS_FLAGS,
                AVAILABILITY,
                PASSPHRASE_FILE,
                Flag(
                    "from-snapshot",
                    STRING,
                    "Restore the state, images and volumes from this restic repository",
                ),
                *CREDENTIAL_FLAGS,
                *SNAPSHOT_CHOICE,
                Flag("dry-run", BOOL, "Verify the backup and list what it holds, without restoring it"),
                Flag("force", BOOL, "Restore even if a manager from the backup is still running"),
                Flag(
                    "grace-period",
                    DURATION,
                    "Time that workers have to reconnect before their tasks are replaced (s|m|h); with "
                    "--from-snapshot, none unless given",
                    default="1h0m0s",
                ),
                Flag("no-notify", BOOL, "Leave out the receivers of notifications, as for a trial restore"),
            ),
            examples={
                "Check a backup without restoring it": "swarmpy restore --dry-run cluster.backup",
                "Rebuild a lost cluster from its latest snapshot, on a new machine": (
                    "swarmpy restore --from-snapshot s3:https://s3.example.com/backups \\\n"
                    "  --password-file password --env-file s3.env"
                ),
            },
        ),
    ),
)
