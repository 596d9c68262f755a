"""The advice for a commit without a usable Compose file at its root. It runs in the sandbox."""

import re
from pathlib import Path

from swarmpy.compose.discovery import DEFAULT_FILES, OVERRIDE_FILES
from swarmpy.compose.errors import message
from swarmpy.features.git.port import LoadOptions
from swarmpy.features.images.plan.instructions import MAX_LENGTH
from swarmpy.model.labels.routes import likely_port

MAX_LISTED = 5
_EXPOSE = re.compile(rb"^[ \t]*EXPOSE[ \t]+(.*)", re.IGNORECASE | re.MULTILINE)
_TCP_PORT = re.compile(rb"([0-9]{1,5})(?:/tcp)?", re.IGNORECASE)
_VOLUME = re.compile(rb'^[ \t]*VOLUME[ \t\["]+(/[\w./-]{1,200})(?:["\s]|$)', re.IGNORECASE | re.MULTILINE)


def advice(options: LoadOptions) -> str:
    """Return the error for a commit without a Compose file at its root.

    It lists the Compose files elsewhere in the commit. If there is a Dockerfile, it also suggests a Compose
    file for that.
    """
    text = "the commit has no compose.yaml or docker-compose.yml at its root"
    others = _other_files()
    choice = "name another file with --compose-file"
    if others:
        choice += f" (it has {others})"
    if not Path("Dockerfile").is_file():
        return f"{text}: commit one, or {choice}"
    with open("Dockerfile", "rb") as file:
        lines = _compose_file(file.read(MAX_LENGTH), options)
    if others:
        return "\n".join([f"{text}: {choice}, or commit this as compose.yaml:", *lines])
    return "\n".join([f"{text}: for its Dockerfile, commit this as compose.yaml:", *lines])


def unread_files(options: LoadOptions) -> tuple[str, ...]:
    """Return a warning that lists the other Compose files, for when the default file fails to load.

    The default file may be only a base that those files complete.
    """
    if options.files or not (others := _other_files()):
        return ()
    return (f"these files are not read by default: {others}. To use several, give --compose-file for each",)


def _other_files() -> str:
    found = (str(path) for folder in ("", "*/") for path in sorted(Path().glob(f"{folder}*compose*.y*ml")))
    others = [name for name in found if name not in (*DEFAULT_FILES, *OVERRIDE_FILES)]
    return message("", ", ".join(others[:MAX_LISTED]))


def _compose_file(dockerfile: bytes, options: LoadOptions) -> list[str]:
    """Return the lines of a file that suits the stack's stored route and variables."""
    exposed = (word for line in reversed(_EXPOSE.findall(dockerfile)) for word in line.split())
    port = likely_port(int(match[1]) for match in map(_TCP_PORT.fullmatch, exposed) if match) or 8000
    folder = [b"/data", *_VOLUME.findall(dockerfile)][-1].decode()
    lines = ["services:", f"  {next(iter(options.routed.values()), 'web')}:", "    build: ."]
    if options.variables:
        lines.append("    env_file: .env  # the stored variables")
    return [
        *lines,
        f"    expose: [{port}]  # the port that it listens on",
        "    # Each release loses the files outside volumes. For uploads or a database, name their folder:",
        f"    # volumes: [data:{folder}]",
        "volumes:",
        "  data:",
    ]
