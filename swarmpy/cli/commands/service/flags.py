"""Flag definitions shared by `service create` and `service update`.

A flag with a `field` sets that spec field in both commands. List flags of create become `--X-add` and
`--X-rm` in update.
"""

from swarmpy.cli.commands.common_flags import DETACH, QUIET
from swarmpy.cli.commands.service.label_flags import LABEL_FLAGS
from swarmpy.cli.commands.service.list_flags import LIST_FLAGS
from swarmpy.cli.parser.definitions import Flag, FlagType
from swarmpy.cli.parser.values import (
    BOOL,
    BYTES,
    COMMAND,
    DECIMAL,
    DURATION,
    ENDPOINT_MODE,
    FLOAT,
    INT,
    LIST,
    POSITIVE_DURATION,
    STRING,
    SWAP,
    UINT,
    choice,
)

_CONTAINER = "TaskTemplate.ContainerSpec."
_TASK = "TaskTemplate."
_UNITS = "(ns|us|ms|s|m|h)"
_SHORT_UNITS = "(ms|s|m|h)"
CREDENTIAL_SPEC_UNSUPPORTED = "credential specs require Windows nodes, and only Linux is supported"


def _update_config_flags(
    operation: str, prefix: str, actions: tuple[str, ...], help_texts: dict[str, str]
) -> tuple[Flag, ...]:
    """Return the six flags of an update or rollback config."""
    choices = ", ".join(f'"{action}"' for action in actions)
    return (
        Flag(
            f"{operation}-delay",
            DURATION,
            f"{help_texts['delay']} {_UNITS}",
            default="0s",
            field=f"{prefix}.Delay",
        ),
        Flag(
            f"{operation}-failure-action",
            choice(*actions),
            f"Action on {operation} failure ({choices})",
            default="pause",
            field=f"{prefix}.FailureAction",
        ),
        Flag(
            f"{operation}-max-failure-ratio",
            FLOAT,
            f"Failure rate to tolerate during {help_texts['during']}",
            default="0",
            field=f"{prefix}.MaxFailureRatio",
            pointer=True,
        ),
        Flag(
            f"{operation}-monitor",
            DURATION,
            f"Duration after each task {operation} to monitor for failure {_UNITS}",
            default="5s",
            field=f"{prefix}.Monitor",
        ),
        Flag(
            f"{operation}-order",
            choice("start-first", "stop-first"),
            f'{operation.capitalize()} order ("start-first", "stop-first"); with routes, usually start-first',
            default="stop-first",
            field=f"{prefix}.Order",
        ),
        Flag(
            f"{operation}-parallelism",
            UINT,
            help_texts["parallelism"],
            default="1",
            field=f"{prefix}.Parallelism",
            pointer=True,
        ),
    )


_SCALAR_FLAGS = (
    Flag(
        "credential-spec",
        FlagType("credential-spec", str),
        "Credential spec for managed service account (Windows only)",
        unsupported=CREDENTIAL_SPEC_UNSUPPORTED,
    ),
    DETACH,
    Flag(
        "endpoint-mode",
        ENDPOINT_MODE,
        "Endpoint mode (vip or dnsrr)",
        default="vip",
        field="EndpointSpec.Mode",
    ),
    Flag(
        "entrypoint", COMMAND, "Overwrite the default ENTRYPOINT of the image", field=_CONTAINER + "Command"
    ),
    Flag("health-cmd", STRING, "Command to run to check health"),
    Flag("health-interval", POSITIVE_DURATION, f"Time between running the check {_SHORT_UNITS}"),
    Flag("health-retries", INT, "Consecutive failures needed to report unhealthy"),
    Flag(
        "health-start-interval",
        POSITIVE_DURATION,
        f"Time between running the check during the start period {_SHORT_UNITS}",
    ),
    Flag(
        "health-start-period",
        POSITIVE_DURATION,
        "Start period for the container to initialize before counting "
        f"retries towards unstable {_SHORT_UNITS}",
    ),
    Flag("health-timeout", POSITIVE_DURATION, f"Maximum time to allow one check to run {_SHORT_UNITS}"),
    Flag("hostname", STRING, "Container hostname", field=_CONTAINER + "Hostname"),
    Flag(
        "init",
        BOOL,
        "Use an init inside each service container to forward signals and reap processes",
        field=_CONTAINER + "Init",
        pointer=True,
    ),
    Flag("isolation", STRING, "Service container isolation mode", field=_CONTAINER + "Isolation"),
    Flag("limit-cpu", DECIMAL, "Limit CPUs", field=_TASK + "Resources.Limits.NanoCPUs"),
    Flag("limit-memory", BYTES, "Limit Memory", field=_TASK + "Resources.Limits.MemoryBytes"),
    Flag(
        "limit-pids",
        INT,
        "Limit maximum number of processes (default 0 = unlimited)",
        field=_TASK + "Resources.Limits.Pids",
    ),
    Flag("log-driver", STRING, "Logging driver for service"),
    Flag("log-opt", LIST, "Logging driver options"),
    Flag("max-concurrent", UINT, "Number of job tasks to run concurrently (default: --replicas)"),
    Flag(
        "memory-swap",
        SWAP,
        "Swap Bytes (-1 for unlimited)",
        field=_TASK + "Resources.SwapBytes",
        pointer=True,
    ),
    Flag(
        "memory-swappiness",
        INT,
        "Tune memory swappiness (0-100), -1 to reset to default",
        default="-1",
        field=_TASK + "Resources.MemorySwappiness",
        pointer=True,
    ),
    Flag("no-healthcheck", BOOL, "Disable any container-specified HEALTHCHECK"),
    Flag(
        "no-resolve-image",
        BOOL,
        "Do not query the registry to resolve image digest and supported platforms",
    ),
    Flag(
        "oom-score-adj", INT, "Tune host's OOM preferences (-1000 to 1000)", field=_CONTAINER + "OomScoreAdj"
    ),
    QUIET,
    Flag(
        "read-only", BOOL, "Mount the container's root filesystem as read only", field=_CONTAINER + "ReadOnly"
    ),
    Flag("replicas", UINT, "Number of tasks"),
    Flag(
        "replicas-max-per-node",
        UINT,
        "Maximum number of tasks per node (default 0 = unlimited)",
        field=_TASK + "Placement.MaxReplicas",
    ),
    Flag("reserve-cpu", DECIMAL, "Reserve CPUs", field=_TASK + "Resources.Reservations.NanoCPUs"),
    Flag("reserve-memory", BYTES, "Reserve Memory", field=_TASK + "Resources.Reservations.MemoryBytes"),
    Flag(
        "restart-condition",
        choice("none", "on-failure", "any"),
        'Restart when condition is met ("none", "on-failure", "any")',
        default="any",
        field=_TASK + "RestartPolicy.Condition",
    ),
    Flag(
        "restart-delay",
        DURATION,
        f"Delay between restart attempts {_UNITS}",
        default="5s",
        field=_TASK + "RestartPolicy.Delay",
        pointer=True,
    ),
    Flag(
        "restart-max-attempts",
        UINT,
        "Maximum number of restarts before giving up",
        field=_TASK + "RestartPolicy.MaxAttempts",
        pointer=True,
    ),
    Flag(
        "restart-window",
        DURATION,
        f"Window used to evaluate the restart policy {_UNITS}",
        field=_TASK + "RestartPolicy.Window",
        pointer=True,
    ),
    Flag(
        "stop-grace-period",
        DURATION,
        f"Time to wait before force killing a container {_UNITS}",
        default="10s",
        field=_CONTAINER + "StopGracePeriod",
        pointer=True,
    ),
    Flag("stop-signal", STRING, "Signal to stop the container", field=_CONTAINER + "StopSignal"),
    Flag("tty", BOOL, "Allocate a pseudo-TTY", short="t", field=_CONTAINER + "TTY"),
    Flag(
        "user",
        STRING,
        "Username or UID (format: <name|uid>[:<group|gid>])",
        short="u",
        field=_CONTAINER + "User",
    ),
    Flag(
        "volume-affinity",
        choice("auto", "shared", "preferred", "required", "none"),
        'Keep each task on the node with its local volumes ("auto", "shared", "preferred", "required", '
        '"none"; default: the cluster\'s setting; swarmpy extension)',
    ),
    Flag("with-registry-auth", BOOL, "Send registry authentication details to swarm agents"),
    Flag("workdir", STRING, "Working directory inside the container", short="w", field=_CONTAINER + "Dir"),
    Flag("cap-add", LIST, "Add Linux capabilities"),
    Flag("cap-drop", LIST, "Drop Linux capabilities"),
    Flag("privileged", BOOL, "Run privileged containers, on nodes that allow them (swarmpy extension)"),
    *LABEL_FLAGS,
    *_update_config_flags(
        "update",
        "UpdateConfig",
        ("pause", "continue", "rollback"),
        {
            "delay": "Delay between updates",
            "during": "an update",
            "parallelism": "Maximum number of tasks updated simultaneously (0 to update all at once)",
        },
    ),
    *_update_config_flags(
        "rollback",
        "RollbackConfig",
        ("pause", "continue"),
        {
            "delay": "Delay between task rollbacks",
            "during": "a rollback",
            "parallelism": "Maximum number of tasks rolled back simultaneously (0 to roll back all at once)",
        },
    ),
)


def create_flags() -> tuple[Flag, ...]:
    """Return the flags of `service create`."""
    lists = tuple(Flag(name, kind, text, short=short) for name, kind, short, text, _, _, _ in LIST_FLAGS)
    return (
        Flag(
            "mode",
            choice("replicated", "global", "replicated-job", "global-job"),
            'Service mode ("replicated", "global", "replicated-job", "global-job")',
            default="replicated",
        ),
        Flag("name", STRING, "Service name"),
        Flag("env-file", LIST, "Read in a file of environment variables"),
        *_SCALAR_FLAGS,
        *lists,
    )


def update_flags() -> tuple[Flag, ...]:
    """Return the flags of `service update`. They have no defaults, since omitted flags change nothing."""
    scalars = tuple(
        Flag(
            flag.name,
            flag.kind,
            flag.help,
            short=flag.short,
            field=flag.field,
            pointer=flag.pointer,
            unsupported=flag.unsupported,
        )
        for flag in _SCALAR_FLAGS
    )
    lists = tuple(
        flag
        for name, kind, _, _, add, remove, remove_kind in LIST_FLAGS
        for flag in (
            Flag(f"{name}-add", kind, add),
            Flag(f"{name}-rm", remove_kind, remove),
        )
    )
    return (
        Flag("args", COMMAND, "Service command args", field=_CONTAINER + "Args"),
        Flag("fail-on-rollback", BOOL, "Exit with status 1 if the update is rolled back (always the case)"),
        Flag("force", BOOL, "Force update even if no changes require it"),
        Flag("image", STRING, "Service image tag", field=_CONTAINER + "Image"),
        Flag("rollback", BOOL, "Rollback to previous specification"),
        *scalars,
        *lists,
    )
