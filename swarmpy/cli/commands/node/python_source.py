"""The flags with which `node add` and `node upgrade` tell the installer where a node's Python comes from."""

from swarmpy.cli.parser.definitions import CommandError, Flag, ParsedArgs
from swarmpy.cli.parser.values import STRING

FLAGS = (
    Flag("python", STRING, "Path of a Python 3.15 on the machines, to use instead of fetching one"),
    Flag("python-channel", STRING, "Mirror's URL or machines' folder to fetch Python from, or conda-forge"),
)


def chosen(parsed: ParsedArgs) -> str:
    """Return NAME=VALUE for install.sh, or "" to keep each machine's choice. Raises CommandError."""
    python, channel = parsed.get_str("python"), parsed.get_str("python-channel")
    if python and channel:
        raise CommandError("--python and --python-channel exclude each other: choose one")
    if python and not python.startswith("/"):
        raise CommandError(f'invalid --python "{python}": give an absolute path on the machines')
    if channel and channel != "conda-forge" and not channel.startswith(("/", "http://", "https://")):
        raise CommandError(
            f'invalid --python-channel "{channel}": give an HTTP URL, an absolute path on the machines, '
            "or conda-forge"
        )
    if python:
        return f"PYTHON={python}"
    return f"PYTHON_CHANNEL={channel}" if channel else ""


def environment(choice: str) -> list[str]:
    """Return the prefix for a command that runs the installer. A login's own variables do not count."""
    return ["env", "-u", "PYTHON", "-u", "PYTHON_CHANNEL", *([choice] if choice else [])]
