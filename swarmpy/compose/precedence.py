"""Warnings for the two surprises of `--env-file`: it replaces `.env`, and an `env_file` ignores it.

They name variables, never values.
"""

import os
from collections.abc import Iterable, Iterator, Mapping

from swarmpy.compose.context import Context, EnvFile, display_name
from swarmpy.compose.envfile import read_dotenv
from swarmpy.compose.errors import ComposeError


def overruled(files: Iterable[EnvFile], given: Mapping[str, str]) -> Iterator[tuple[EnvFile, list[str]]]:
    """Yield once each file that gives a container other values than the `given` ones, with their names."""
    by_path: dict[str, tuple[EnvFile, set[str]]] = {}
    for file in files:
        names = {name for name, value in file.in_effect.items() if given.get(name, value) != value}
        if names:
            by_path.setdefault(file.path, (file, set()))[1].update(names)
    for file, names in by_path.values():
        yield file, sorted(names)


def warn_of_overruled(context: Context, given: Mapping[str, str]) -> None:
    """Name the variables of `--env-file` for which a container gets the value of an `env_file`."""
    for file, names in overruled(context.env_files, given):
        context.warn(
            file.where,
            f"env_file {display_name(file.path)} overrules --env-file for {', '.join(names)}, as in Compose. "
            "To pass on the given value, list the name under `environment`",
        )


def warn_of_unread(context: Context) -> None:
    """Name the variables that are unset only because `.env` is not read."""
    path = os.path.join(context.directory, ".env")
    if not os.path.isfile(path):
        return
    quiet = Context(context.variables)
    try:
        unread = read_dotenv(quiet.read(path, ""), path, quiet)
    except ComposeError:
        return  # the project does not depend on this file
    for use in context.uses:
        is_written_empty = use.text is None and use.has_default
        if use.is_set or is_written_empty or unread.get(use.name, "") in ("", use.default):
            continue
        del unread[use.name]
        effect = "takes its default" if use.default else "has no value"
        context.warn(
            use.where,
            f"variable {use.name} {effect}: {display_name(path)} sets it, but the given variables replace "
            "that file, as --env-file does in Compose. Add it to them",
        )
