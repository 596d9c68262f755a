"""Finds the private files that a build would copy into its image along with the project."""

import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from swarmpy import compose
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose.build import Build, builds, image_name
from swarmpy.compose.context import display_name
from swarmpy.compose.scope import Scope
from swarmpy.features.images.cli import dockerignore
from swarmpy.features.images.cli.build_plan import read_dockerfile
from swarmpy.features.images.plan import instructions
from swarmpy.features.stacks.cli import git
from swarmpy.model.text import decode_text

MAX_LISTED = 10
_DOTENV = re.compile(r"\.env|\.env\.(?!example|sample|dist|template).*")
_PRIVATE = re.compile(rf"\.git|.*\.env|{_DOTENV.pattern}")


def warnings(project: compose.Project, stack: str) -> Iterator[str]:
    """Yield a warning for each build that copies `.git`, or an uncommitted env file or secret."""
    for build, paths in _found(project, stack):
        yield escape_control(
            f"{build.where}: the build of {build.image} copies private files, which a web server may then "
            f"serve. Unless it needs them, add a line for each to {_ignore_file(build)}: {_listed(paths)}"
        )


def check(project: compose.Project, stack: str, exposed: Collection[str]) -> None:
    """Raise CommandError if the image of one of the `exposed` services would get an uncommitted `.env`."""
    scope = Scope(project.model, stack)
    images = {
        image_name(key, service, stack).removesuffix(":latest"): key
        for key, service in project.model["services"].items()
        if scope.service_name(key) in exposed
    }
    if not images:
        return
    lines = []
    for build, paths in _found(project, stack):
        key = images.get(build.image.removesuffix(":latest"))
        dotenvs = [path for path in paths if _DOTENV.fullmatch(os.path.basename(path))]
        if key and dotenvs:
            lines.append(
                f"{build.where}: service {key} publishes a port, and its build copies the uncommitted "
                f"{_listed(dotenvs)}, which visitors may then download. Add a line for each to "
                f"{_ignore_file(build)}: `{dotenvs[0]}` leaves it out, and `!{dotenvs[0]}` copies it"
            )
    if lines:
        raise CommandError("\n".join([*map(escape_control, lines), "Nothing was changed."]))


def _found(project: compose.Project, stack: str) -> Iterator[tuple[Build, list[str]]]:
    secrets = {secret["file"] for secret in project.model.get("secrets", {}).values() if "file" in secret}
    with suppress(compose.ComposeError):  # the build reports this error, and those below
        for build in (one for one in builds(project.model, stack) if not one.is_remote):
            with suppress(OSError, ValueError):
                if paths := _copied(build, secrets):
                    yield build, paths


def _copied(build: Build, secrets: set[str]) -> list[str]:
    """Return the private paths that the Dockerfile copies, unless it or `.dockerignore` names them."""
    sources = {
        os.path.normpath(source.lstrip("/"))
        for one in instructions.parse(read_dockerfile(build))
        if one.keyword in ("COPY", "ADD") and not any(flag.startswith("--from") for flag in one.flags)
        for source in one.paths[:-1]
    }
    ignore_file = Path(dockerignore.file_for(build.context, build.dockerfile))
    ignored = decode_text(ignore_file.read_bytes(), str(ignore_file)) if ignore_file.exists() else ""
    rules = dockerignore.parse(ignored)
    named = sources | {rule.pattern for rule in rules if rule.exception}
    private = (
        path
        for path in dockerignore.select(build.context, rules)
        if _PRIVATE.fullmatch(os.path.basename(path)) or os.path.join(build.context, path) in secrets
    )
    committed = git.tracked_files(build.context)
    return [
        path
        for path in private
        if path not in committed and _is_swept_up(path, sources) and not _is_named(path, named)
    ]


def _is_named(path: str, patterns: set[str]) -> bool:
    """Return whether a pattern is the path itself, or one for env files that matches it, such as `.env*`."""
    for_env_files = (one for one in patterns if os.path.basename(one).startswith(".env"))
    return path in patterns or any(map(PurePosixPath(path).full_match, for_env_files))


def _is_swept_up(path: str, sources: set[str]) -> bool:
    places = (path, *map(str, PurePosixPath(path).parents))
    is_matched = any(fnmatchcase(place, source) for place in places for source in sources if place != ".")
    return "node_modules/" not in path and (is_matched or "." in sources)


def _listed(paths: list[str]) -> str:
    listed = ", ".join(paths[:MAX_LISTED])
    return f"{listed} and {len(paths) - MAX_LISTED} more" if len(paths) > MAX_LISTED else listed


def _ignore_file(build: Build) -> str:
    return display_name(dockerignore.file_for(build.context, build.dockerfile))
