"""Command definitions for `swarmpy snapshot`."""

from swarmpy.cli.commands.backup.table import CREDENTIAL_FLAGS, SNAPSHOT_CHOICE
from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.commands.volumes.table import NO_SNAPSHOT
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, LIST, POSITIVE_DURATION, STRING

_FOLLOW_FLAGS = (
    Flag("detach", BOOL, "Print the ID and exit, instead of waiting for the result", short="d"),
    Flag("quiet", BOOL, "Suppress progress output", short="q"),
)

GROUP = CommandGroup(
    "snapshot",
    "Back up the cluster and its volumes, on its own nodes or in a restic repository",
    (
        Command(
            "configure",
            "Set the repository, schedule and retention of snapshots, or show them",
            "swarmpy.features.snapshots.cli.configure:configure",
            flags=(
                *CREDENTIAL_FLAGS,
                Flag(
                    "command-timeout",
                    POSITIVE_DURATION,
                    "Longest wait for a service's snapshot command (default 30m)",
                ),
                Flag(
                    "disable",
                    BOOL,
                    "Stop taking snapshots and forget the credentials; the repository is kept",
                ),
                Flag(
                    "exclude",
                    LIST,
                    'Volumes to leave out, by name, path or pattern; replaces the list ("none" for none)',
                ),
                Flag(
                    "force",
                    BOOL,
                    "Accept a repository that some nodes cannot use, or on the only node's disk",
                ),
                Flag(
                    "freeze-timeout",
                    POSITIVE_DURATION,
                    "Longest time that a task is frozen (default 10s; 1.8s if built-in or before a release)",
                ),
                Flag(
                    "include",
                    LIST,
                    "Bind mounts to store although over 10 GB; replaces the list",
                ),
                Flag("keep", STRING, 'Snapshots to keep, such as last=3,hourly=24,daily=7, or "all"'),
                Flag(
                    "repo",
                    STRING,
                    "Repository: s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH, a mounted path, or built-in",
                ),
                Flag("resume", BOOL, "Take snapshots again after the cluster was restored"),
                Flag("schedule", STRING, 'Cron schedule, such as @daily, or "none" (default @hourly)'),
                Flag("schedule-timezone", STRING, "IANA time zone of the schedule (default UTC)"),
                Flag("test", BOOL, "Test the repository from every node, even if it is unchanged"),
                Flag(
                    "verify-weeks",
                    STRING,
                    'Read the repository back in this many weekly parts, or "none" (default 12)',
                ),
            ),
            examples={
                "Take a snapshot to S3 every day, and keep a week of them": (
                    "swarmpy snapshot configure --repo s3:https://s3.example.com/backups \\\n"
                    "  --password-file password --env-file s3.env --keep daily=7"
                ),
                "Show the settings": "swarmpy snapshot configure",
            },
        ),
        Command(
            "create",
            "Take a snapshot of the cluster state, the pushed images and all volumes",
            "swarmpy.features.snapshots.cli.handlers:create",
            flags=(*_FOLLOW_FLAGS, Flag("stack", STRING, "Store only the volumes of this stack")),
            examples={
                "Take a snapshot now, and wait for the result": "swarmpy snapshot create",
            },
        ),
        Command(
            "ls",
            "List the snapshots in the repository, and recent failures",
            "swarmpy.features.snapshots.cli.handlers:ls",
            aliases=("list",),
            flags=(
                FORMAT,
                Flag("quiet", BOOL, "Only display the IDs of complete snapshots", short="q"),
                Flag("stack", STRING, "List only the snapshots of this stack, with the reason for each"),
                Flag(
                    "volumes",
                    BOOL,
                    "List each volume's last good snapshot, also of removed volumes and lost nodes",
                ),
            ),
            examples={
                "Check when each volume was last stored": "swarmpy snapshot ls --volumes",
            },
        ),
        Command(
            "password",
            "Print the password of the built-in repository, to keep it outside the cluster",
            "swarmpy.features.snapshots.cli.configure:password",
            details="A restore after the loss of all managers needs it. With the snapshots' files, it opens "
            "all data and secrets.",
            examples={"Save the password": "swarmpy snapshot password > password"},
        ),
        Command(
            "restore",
            "Restore a volume or bind mount from a snapshot, or all that were on a lost node",
            "swarmpy.features.snapshots.cli.restore:restore_volume",
            args="[VOLUME]",
            count=(0, 1),
            completes="volume",
            flags=(
                *SNAPSHOT_CHOICE,
                Flag("as", STRING, "Restore into the volume with this name, which is created if necessary"),
                Flag("cancel", BOOL, "Cancel the volume's restore, instead of starting one"),
                Flag(
                    "from",
                    STRING,
                    "Node that had the volume; without a volume, restore all that this lost node had",
                ),
                Flag("list", BOOL, "List the restores that are running or waiting"),
                NO_SNAPSHOT,
                Flag("node", STRING, "Target node (default: the volume's node, or one that suits its tasks)"),
                Flag("overwrite", BOOL, "Replace data that the volume has, and restart its tasks"),
                Flag("plan", BOOL, "With --from and no volume, show what would be restored, and where"),
                Flag("quiet", BOOL, "Suppress progress output", short="q"),
            ),
            examples={
                "Restore yesterday's data as a second volume": (
                    "swarmpy snapshot restore --at 24h --as shop_data_yesterday shop_data"
                ),
                "Bring back everything that was on the lost node w2": "swarmpy snapshot restore --from w2",
            },
        ),
        Command(
            "rm",
            "Erase all snapshots of a volume that was removed",
            "swarmpy.features.snapshots.cli.handlers:erase",
            args="VOLUME",
            count=(1, 1),
            examples={"Erase a removed volume's data for good": "swarmpy snapshot rm shop_data"},
        ),
        Command(
            "verify",
            "Read all data in the repository back, and check it",
            "swarmpy.features.snapshots.cli.handlers:verify",
            flags=_FOLLOW_FLAGS,
        ),
    ),
)
