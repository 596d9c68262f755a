"""Finds the private files that a build would copy into its image along with the project."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from swarmpy import compose
from swarmpy.cli.format.human import escape_control
from swarmpy.compose.build import Build, builds
from swarmpy.compose.context import display_name
from swarmpy.features.images.cli import dockerignore
from swarmpy.features.images.cli.build_plan import read_dockerfile
from swarmpy.features.images.plan import instructions
from swarmpy.features.stacks.cli import git
from swarmpy.model.text import decode_text

MAX_LISTED = 10
_PRIVATE = re.compile(r"\.git|.*\.env|\.env\.(?!example|sample|dist|template).*")


def warnings(project: compose.Project, stack: str) -> Iterator[str]:
    """Yield a warning for each build that copies `.git`, or an uncommitted env file or secret."""
    secrets = {secret["file"] for secret in project.model.get("secrets", {}).values() if "file" in secret}
    with suppress(compose.ComposeError):  # the build reports this error, and those below
        for build in (one for one in builds(project.model, stack) if not one.is_remote):
            with suppress(OSError, ValueError):
                if paths := _copied(build, secrets):
                    yield escape_control(_describe(build, paths))


def _copied(build: Build, secrets: set[str]) -> list[str]:
    """Return the private paths that the Dockerfile copies, other than those that it names."""
    sources = {
        os.path.normpath(source.lstrip("/"))
        for one in instructions.parse(read_dockerfile(build))
        if one.keyword in ("COPY", "ADD") and not any(flag.startswith("--from") for flag in one.flags)
        for source in one.paths[:-1]
    }
    ignore_file = Path(dockerignore.file_for(build.context, build.dockerfile))
    ignored = decode_text(ignore_file.read_bytes(), str(ignore_file)) if ignore_file.exists() else ""
    private = (
        path
        for path in dockerignore.select(build.context, dockerignore.parse(ignored))
        if _PRIVATE.fullmatch(os.path.basename(path)) or os.path.join(build.context, path) in secrets
    )
    committed = git.tracked_files(build.context)
    return [path for path in private if path not in committed and _is_swept_up(path, sources)]


def _is_swept_up(path: str, sources: set[str]) -> bool:
    places = (path, *map(str, PurePosixPath(path).parents))
    is_matched = any(fnmatchcase(place, source) for place in places for source in sources if place != ".")
    return path not in sources and "node_modules/" not in path and (is_matched or "." in sources)


def _describe(build: Build, paths: list[str]) -> str:
    listed = ", ".join(paths[:MAX_LISTED])
    if len(paths) > MAX_LISTED:
        listed += f" and {len(paths) - MAX_LISTED} more"
    file = display_name(dockerignore.file_for(build.context, build.dockerfile))
    return (
        f"{build.where}: the build of {build.image} copies private files, which a web server may then serve. "
        f"Unless it needs them, add a line for each to {file}: {listed}"
    )
