"""Command definitions for `swarmpy secret` and `swarmpy config`."""

from swarmpy.cli.commands.common_flags import FILTERS, FORMAT, INSPECT_FLAGS, QUIET_IDS
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, LABELS, STRING, choice

_DRIVER = Flag(
    "driver",
    STRING,
    "Secret driver",
    short="d",
    unsupported="secret drivers are Engine plugins; pass a file instead",
)
_CREATE_FLAGS = (
    Flag("label", LABELS, "Labels", short="l"),
    Flag("template-driver", choice("golang"), 'Expand the content as a template for each task ("golang")'),
)
_UPDATE_FLAGS = (
    Flag("detach", BOOL, "Exit immediately instead of waiting for the services to converge", short="d"),
    Flag("quiet", BOOL, "Suppress progress output", short="q"),
)


def _build_group(kind: str, example: str, *create_flags: Flag) -> CommandGroup:
    metavar = kind.upper()
    module = "swarmpy.cli.commands.secrets_configs.handlers:"
    single = f"{metavar} FILE|-"
    multiple = f"{metavar} [{metavar}...]"
    commands = (
        Command(
            "create",
            f"Create a {kind} from a file or standard input",
            module + "create",
            args=single,
            count=(2, 2),
            flags=(*create_flags, *_CREATE_FLAGS),
            examples={"Store the content of a file": f"swarmpy {kind} create {example}"},
        ),
        Command(
            "inspect",
            f"Display detailed information on one or more {kind}s",
            module + "inspect",
            args=multiple,
            count=(1, -1),
            flags=INSPECT_FLAGS,
            completes=kind,
        ),
        Command("ls", f"List {kind}s", module + "ls", aliases=("list",), flags=(FILTERS, FORMAT, QUIET_IDS)),
        Command(
            "rm",
            f"Remove one or more {kind}s",
            module + "remove",
            aliases=("remove",),
            args=multiple,
            count=(1, -1),
            completes=kind,
        ),
        Command(
            "update",
            f"Replace the content of a {kind} and update the services that use it",
            module + "update",
            args=single,
            count=(2, 2),
            flags=_UPDATE_FLAGS,
            completes=kind,
            examples={"Roll out the new content of a file": f"swarmpy {kind} update {example}"},
        ),
    )
    return CommandGroup(kind, f"Manage {kind}s", commands)


SECRET = _build_group("secret", "db_password ./password.txt", _DRIVER)
CONFIG = _build_group("config", "site.conf ./site.conf")
