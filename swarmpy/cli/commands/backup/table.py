"""Command definitions for `swarmpy backup` and `swarmpy restore`."""

from swarmpy.cli.commands.swarm.table import ADDRESS_FLAGS, AVAILABILITY
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, DURATION, STRING

PASSPHRASE_FILE = Flag(
    "passphrase-file", STRING, 'Read the passphrase from the first line of a file ("-" for stdin)'
)
CREDENTIAL_FLAGS = (
    Flag("cacert", STRING, "File with the CA certificate of an S3 server"),
    Flag("env-file", STRING, "File with AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=... for S3"),
    Flag("known-hosts", STRING, "File with the host key of the SFTP server, as ssh-keyscan prints it"),
    Flag("password-file", STRING, 'File with the password that encrypts the repository ("-" for stdin)'),
    Flag("ssh-key", STRING, "File with the private key for SFTP"),
)
AT = Flag("at", STRING, "Snapshot ID, or use the latest up to a timestamp, 23:02 or an age such as 36h")
SNAPSHOT_CHOICE = (
    AT,
    Flag("cluster", STRING, "ID of the cluster whose snapshots to use, if the repository has several"),
)
RESTORE_FROM_SNAPSHOT = "swarmpy.features.snapshots.cli.restore:restore_cluster"
"""The handler of `restore --from-snapshot`."""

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
            details="It holds services, networks, secrets, configs and the cluster's keys. It leaves out the "
            "data in volumes and bind mounts, pushed and built images, and the history of logs and figures. "
            "To save volumes and images too, use 'swarmpy snapshot'.",
            examples={
                "Write the cluster state to a file": ("swarmpy backup cluster.backup"),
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
                    "Restore the state, images and volumes from this restic repository, or built-in",
                ),
                *CREDENTIAL_FLAGS,
                *SNAPSHOT_CHOICE,
                Flag("dry-run", BOOL, "Verify the backup and list what it holds, without restoring it"),
                Flag("force", BOOL, "Restore even if a manager from the backup is still running"),
                Flag(
                    "grace-period",
                    DURATION,
                    "Time that workers have to reconnect before their tasks are replaced (s|m|h); with "
                    "a configured repository, none unless given",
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
