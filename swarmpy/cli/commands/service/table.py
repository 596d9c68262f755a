"""Command definitions for `swarmpy service`."""

from swarmpy.cli.commands.common_flags import (
    DETACH,
    FILTERS,
    FORMAT,
    INSPECT_FLAGS,
    PS_FLAGS,
    QUIET,
    QUIET_IDS,
)
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, STRING
lazy from swarmpy.cli.commands.service.flags import create_flags, update_flags

LOGS_FLAGS = (
    Flag("details", BOOL, "Show extra details provided to logs"),
    Flag("follow", BOOL, "Follow log output", short="f"),
    Flag("grep", STRING, "Show only the lines that contain this exact text (swarmpy extension)"),
    Flag("no-resolve", BOOL, "Do not map IDs to Names in output"),
    Flag("no-task-ids", BOOL, "Do not include task IDs in output"),
    Flag("no-trunc", BOOL, "Do not truncate output"),
    Flag("raw", BOOL, "Do not neatly format logs"),
    Flag(
        "since",
        STRING,
        'Show logs since a time ("2013-01-02T13:23:37Z", "02:00") or age ("42m", "2d"), with the history',
    ),
    Flag("tail", STRING, "Number of lines to show from the end of the logs", short="n", default="all"),
    Flag("timestamps", BOOL, "Show timestamps", short="t"),
    Flag("until", STRING, "Show logs until a time or age, as for --since (swarmpy extension)"),
)


def _control(name: str, summary: str, *flags: Flag) -> Command:
    handler = "swarmpy.cli.commands.service.canary:control_service"
    return Command(name, summary, handler, args="SERVICE", count=(1, 1), flags=flags, completes="service")


GROUP = CommandGroup(
    "service",
    "Manage services",
    (
        _control("abort", "Remove a service's canary, and keep the stable version", DETACH),
        Command(
            "create",
            "Create a new service",
            "swarmpy.cli.commands.service.create:create",
            args="IMAGE [COMMAND] [ARG...]",
            count=(1, -1),
            flags=lambda: create_flags(),  # noqa: PLW0108  imported at the call
            options_first=True,
            examples={
                "Run three replicas, reachable on port 8080 of every node": (
                    "swarmpy service create --name web --replicas 3 --publish 8080:80 nginx"
                ),
                "Serve a host name over HTTPS": (
                    "swarmpy service create --name web --route www.example.com,port=80 nginx"
                ),
            },
        ),
        Command(
            "inspect",
            "Display detailed information on one or more services",
            "swarmpy.cli.commands.service.handlers:inspect",
            args="SERVICE [SERVICE...]",
            count=(1, -1),
            flags=INSPECT_FLAGS,
            completes="service",
        ),
        Command(
            "logs",
            "Fetch the logs of a service or task",
            "swarmpy.cli.commands.service.logs:logs",
            args="SERVICE|TASK",
            count=(1, 1),
            flags=LOGS_FLAGS,
            completes="service",
            examples={
                "Show the latest lines of all tasks, and follow them": (
                    "swarmpy service logs -f --tail 20 web"
                ),
                "Show the last hour, with timestamps": "swarmpy service logs -t --since 1h web",
            },
        ),
        Command(
            "ls",
            "List services",
            "swarmpy.cli.commands.service.handlers:ls",
            aliases=("list",),
            flags=(FILTERS, FORMAT, QUIET_IDS),
        ),
        _control("pause", "Hold a rolling update, or the steps of a canary"),
        _control("promote", "Roll a service's canary out to all replicas", DETACH, QUIET),
        Command(
            "ps",
            "List the tasks of one or more services",
            "swarmpy.cli.commands.service.handlers:ps",
            args="SERVICE [SERVICE...]",
            count=(1, -1),
            flags=PS_FLAGS,
            completes="service",
            examples={
                "Show where the tasks run, and why earlier ones failed": (
                    "swarmpy service ps --no-trunc web"
                ),
            },
        ),
        Command(
            "rebalance",
            "Even out the tasks of services across nodes, without downtime",
            "swarmpy.cli.commands.service.rebalance:rebalance",
            args="[SERVICE...]",
            count=(0, -1),
            flags=(
                Flag("all", BOOL, "Rebalance all services, and the total number of tasks per node"),
                DETACH,
                Flag("plan", BOOL, "Show the moves and change nothing"),
            ),
            completes="service",
        ),
        Command(
            "restart",
            "Replace the tasks of one or more services with a rolling update",
            "swarmpy.cli.commands.service.restart:restart",
            args="SERVICE [SERVICE...]",
            count=(1, -1),
            flags=(
                DETACH,
                QUIET,
                Flag(
                    "renew-anon-volumes",
                    BOOL,
                    "Empty the image's volumes and the anonymous ones, after a snapshot",
                    short="V",
                ),
            ),
            completes="service",
        ),
        _control("resume", "Continue a paused update, or a canary with its next step", DETACH, QUIET),
        Command(
            "run",
            "Run a job now, and wait for its result",
            "swarmpy.cli.commands.service.cron:run",
            args="SERVICE",
            count=(1, 1),
            flags=(
                Flag("detach", BOOL, "Exit immediately instead of waiting for the result", short="d"),
                QUIET,
                Flag("replace", BOOL, "Stop a run that is in progress"),
            ),
            completes="service",
        ),
        Command(
            "runs",
            "List the latest runs of a scheduled job",
            "swarmpy.cli.commands.service.cron:list_runs",
            args="SERVICE",
            count=(1, 1),
            flags=(FORMAT,),
            completes="service",
        ),
        Command(
            "rm",
            "Remove one or more services",
            "swarmpy.cli.commands.service.handlers:remove",
            aliases=("remove",),
            args="SERVICE [SERVICE...]",
            count=(1, -1),
            completes="service",
        ),
        Command(
            "rollback",
            "Revert changes to a service's configuration",
            "swarmpy.cli.commands.service.handlers:rollback",
            args="SERVICE",
            count=(1, 1),
            flags=(DETACH, QUIET),
            completes="service",
        ),
        Command(
            "scale",
            "Scale one or multiple replicated services",
            "swarmpy.cli.commands.service.handlers:scale",
            args="SERVICE=REPLICAS [SERVICE=REPLICAS...]",
            count=(1, -1),
            flags=(DETACH,),
            completes="service",
            examples={
                "Set the number of replicas of two services": "swarmpy service scale web=5 worker=2",
            },
        ),
        Command(
            "update",
            "Update a service",
            "swarmpy.cli.commands.service.update:update",
            args="SERVICE",
            count=(1, 1),
            flags=lambda: update_flags(),  # noqa: PLW0108  imported at the call
            completes="service",
            examples={
                "Roll out a new image": "swarmpy service update --image shop:2 web",
                "Give it a tenth of the requests until 'swarmpy service promote web'": (
                    "swarmpy service update --canary 10% --image shop:2 web"
                ),
            },
        ),
    ),
)
