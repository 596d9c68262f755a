"""Command definitions for `swarmpy user`."""

import re

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag, FlagType
from swarmpy.cli.parser.values import BOOL, LIST, STRING, choice
from swarmpy.model.syntax.durations import NANOSECONDS, parse_duration

_HANDLERS = "swarmpy.features.users.cli.handlers"
_DAY = 24 * NANOSECONDS["h"]
_MAX_DAYS = 36500


def parse_period(text: str) -> int:
    """Parse days (`90d`) or a Go duration into ns. Raises ValueError."""
    days = re.fullmatch(r"([0-9]{1,9})d", text)
    try:
        period = int(days[1]) * _DAY if days else parse_duration(text)
    except ValueError:
        period = -1
    if not 0 <= period <= _MAX_DAYS * _DAY:
        raise ValueError(f"use a duration such as 90d, 12h or 30m, of at most {_MAX_DAYS}d")
    return period


def parse_lifetime(text: str) -> int:
    """Parse a period that is not zero, or `never`, which is 0. Raises ValueError."""
    if text == "never":
        return 0
    if not (period := parse_period(text)):
        raise ValueError('use a duration such as 90d, or "never"')
    return period


_ROLE = Flag("role", choice("viewer", "deployer", "admin"), 'Role ("viewer", "deployer", "admin")')
_EXPIRES = Flag(
    "expires",
    FlagType("duration", parse_lifetime),
    'Time from now until access ends, such as 90d, or "never"',
)
_DOCKER_FLAGS = (
    Flag("docker-context", STRING, "Also write a file for `docker context import`"),
    Flag(
        "docker-host",
        STRING,
        "The manager's name or IP address in that file (default: the one in use, or its advertised address)",
    ),
)

GROUP = CommandGroup(
    "user",
    "Manage users and their tokens",
    (
        Command(
            "create",
            "Create a user, and print its token once",
            f"{_HANDLERS}:create",
            args="NAME",
            count=(1, 1),
            flags=(
                _ROLE,
                Flag("stack", LIST, "A stack that the role applies to; a viewer without one sees all"),
                Flag("grant", LIST, 'A permission beyond the role ("exec")'),
                _EXPIRES,
                *_DOCKER_FLAGS,
            ),
            examples={
                "Let a pipeline deploy one stack for 90 days": (
                    "swarmpy user create ci --role deployer --stack shop --expires 90d"
                ),
            },
        ),
        Command(
            "inspect",
            "Display detailed information on one or more users",
            f"{_HANDLERS}:inspect",
            args="USER [USER...]",
            count=(1, -1),
            flags=(Flag("format", STRING, "Format output using a Go template, or json", short="f"),),
        ),
        Command(
            "ls",
            "List users",
            f"{_HANDLERS}:ls",
            aliases=("list",),
            flags=(FORMAT, Flag("quiet", BOOL, "Only display IDs", short="q")),
        ),
        Command(
            "resume",
            "Accept the tokens of one or more users again, after a restore",
            f"{_HANDLERS}:resume",
            args="USER [USER...]",
            count=(1, -1),
        ),
        Command(
            "rm",
            "Remove one or more users, and end their sessions",
            f"{_HANDLERS}:rm",
            args="USER [USER...]",
            count=(1, -1),
            aliases=("remove",),
        ),
        Command(
            "rotate",
            "Replace a user's token and docker contexts, and print the new token once",
            f"{_HANDLERS}:rotate",
            args="USER",
            count=(1, 1),
            flags=(
                Flag(
                    "grace",
                    FlagType("duration", parse_period),
                    "How long the old ones keep working",
                    default="0s",
                ),
                _EXPIRES,
                *_DOCKER_FLAGS,
            ),
        ),
        Command(
            "update",
            "Change a user's role, stacks, grants or expiry",
            f"{_HANDLERS}:update",
            args="USER",
            count=(1, 1),
            flags=(
                _ROLE,
                Flag("stack-add", LIST, "Add a stack"),
                Flag("stack-rm", LIST, "Remove a stack"),
                Flag("all-stacks", BOOL, "Let a viewer see all stacks"),
                Flag("grant-add", LIST, "Add a grant"),
                Flag("grant-rm", LIST, "Remove a grant"),
                _EXPIRES,
            ),
        ),
    ),
)
