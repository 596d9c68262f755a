"""The command tables of `swarmpy secret` and `swarmpy config`. The commands are in `files`."""

from __future__ import annotations

from swarmpy.cli.commands.node.table import FILTERS, FORMAT, INSPECT, QUIET_IDS
from swarmpy.cli.parser.definitions import Flag, Noun, Verb
from swarmpy.cli.parser.values import LABELS, STRING, SWITCH, choice

_DRIVER = Flag(
    "driver",
    STRING,
    "Secret driver",
    short="d",
    refused="secret drivers are Engine plugins; give a file instead",
)
_CREATE = (
    Flag("label", LABELS, "Labels", short="l"),
    Flag("template-driver", choice("golang"), 'Expand the content as a template for each task ("golang")'),
)
_UPDATE = (
    Flag("detach", SWITCH, "Exit immediately instead of waiting for the services to converge", short="d"),
    Flag("quiet", SWITCH, "Suppress progress output", short="q"),
)


def _table(kind: str, *create_flags: Flag) -> Noun:
    word, run = kind.upper(), "swarmpy.cli.commands.secrets_configs.handlers:"
    one, several = f"{word} FILE|-", f"{word} [{word}...]"
    verbs = (
        Verb("create", f"Create a {kind} from a file or standard input", run + "create", args=one,
             count=(2, 2), flags=(*create_flags, *_CREATE)),
        Verb("inspect", f"Display detailed information on one or more {kind}s", run + "inspect", args=several,
             count=(1, -1), flags=INSPECT, subject=kind),
        Verb("ls", f"List {kind}s", run + "ls", aliases=("list",), flags=(FILTERS, FORMAT, QUIET_IDS)),
        Verb("rm", f"Remove one or more {kind}s", run + "remove", aliases=("remove",), args=several,
             count=(1, -1), subject=kind),
        Verb("update", f"Replace the content of a {kind} and update the services that use it", run + "update",
             args=one, count=(2, 2), flags=_UPDATE, subject=kind),
    )  # fmt: skip
    return Noun(kind, f"Manage {kind}s", verbs)


SECRET = _table("secret", _DRIVER)
CONFIG = _table("config")
