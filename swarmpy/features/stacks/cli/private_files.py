"""Finds the private files that a service would get with the project, through its build or a
mounted folder.
"""

import os
import re
import shlex
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from swarmpy import compose
from swarmpy.cli.commands.service.image_registry import with_default_tag
from swarmpy.cli.commands.service.spec import Spec
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose.build import Build, builds, image_name
from swarmpy.compose.context import display_name
from swarmpy.compose.scope import Scope
from swarmpy.features.images.cli import dockerignore
from swarmpy.features.images.cli.build_plan import read_dockerfile
from swarmpy.features.images.plan import instructions
from swarmpy.features.stacks.cli import git
from swarmpy.model.choices import PUBLIC_FILE
from swarmpy.model.labels.private_files import LABEL, MAX_NAMES, from_labels, name_of
from swarmpy.model.limits import MAX_BUNDLE_DEPTH, MAX_BUNDLE_ENTRIES
from swarmpy.model.storage import DEPENDENCY_FOLDERS, bound_path, is_system_path
from swarmpy.model.text import decode_text, first_few

MAX_LISTED = 10
WRITABLE_LEVELS = 3
"""How many levels of a writable folder are searched. Deeper files are more likely to be users' uploads."""
_PRIVATE = re.compile(r"\.git|.*\.env|\.env\.(?!example|sample|dist|template).*")


class Copy(NamedTuple):
    """The private files of one service, by their paths in the build's context or else in its container."""

    service: str
    build: Build | None
    paths: list[str]
    unnamed: list[str]
    """The paths that are not asked for by name: by the Dockerfile, `.dockerignore` or a mount of
    their own.
    """


def find(project: compose.Project, stack: str, services: Sequence[Spec] = ()) -> Iterator[Copy]:
    """Yield the copies of `.git`, and of the uncommitted files with variables or secrets."""
    read = [*project.dotenv_paths, *(file.path for file in project.env_files)]
    read += (secret["file"] for secret in project.model.get("secrets", {}).values() if "file" in secret)
    files = set(filter(os.path.isfile, map(os.path.realpath, read)))
    for spec in services:
        mounts = spec["TaskTemplate"]["ContainerSpec"].get("Mounts", ())
        if found := [item for mount in mounts for item in _mounted(mount, mounts, files)]:
            unnamed = [path for path, is_covered in found if not is_covered]
            yield Copy(spec["Name"], None, [path for path, _ in found], unnamed)
    scope = Scope(project.model, stack)
    # The build itself reports these errors, and those that are suppressed below.
    with suppress(compose.ComposeError):
        for build in (one for one in builds(project.model, stack) if not one.is_remote):
            with suppress(OSError, ValueError):
                paths, unnamed = _copied(build, files)
                images = set(map(with_default_tag, (build.image, *build.tags)))
                for key, service in project.model["services"].items():
                    if paths and with_default_tag(image_name(key, service, stack)) in images:
                        yield Copy(scope.service_name(key), build, paths, unnamed)


def review(copies: list[Copy], choices: list[dict[str, str]], exposed: Collection[str]) -> list[str]:
    """Return a warning for each copy of private files that nobody has allowed.

    Raises CommandError if an `exposed` service has such a copy, since no route hides what a published port
    serves.
    """
    public = {(one["name"], one["value"]) for one in choices if one["kind"] == PUBLIC_FILE.name}
    copies = [
        one._replace(unnamed=[path for path in one.unnamed if (one.service, name_of(path)) not in public])
        for one in copies
    ]
    warnings = []
    errors = []
    for service, build, everything, paths in copies:
        if len(set(map(name_of, everything))) > MAX_NAMES:
            excess = f"service {service} gets over {MAX_NAMES} private files, more than its routes can hide"
            if build:
                errors.append(f"{excess}: leave out their folders")
            else:
                warnings.append(excess)
        if not paths:
            continue
        names = (name_of(path) for one in copies if one.service == service for path in one.unnamed)
        allow = shlex.join(f"{PUBLIC_FILE.name}={name}" for name in dict.fromkeys(names))
        what = f"service {service} mounts a folder with"
        cure = "Mount only what it needs"
        if build:
            what = f"{build.where}: the build of service {service} copies"
            cure = f"Add a line for each to {_ignore_file(build)}"
        what += f" private files ({first_few(paths, MAX_LISTED)})"
        advice = f"{cure}, or run 'swarmpy set {service} {allow}'"
        if service in exposed:
            errors.append(f"{what}, which visitors of its published port may then download. {advice}")
        else:
            warnings.append(
                f"{what}. Its routes answer 404 for those names, but a published port does not. {advice}"
            )
    if errors:
        raise CommandError("\n".join([*map(escape_control, errors), "Nothing was changed."]))
    return list(map(escape_control, warnings))


def mark(services: list[Spec], copies: list[Copy], kept: Mapping[str, Spec]) -> None:
    """Label each service with the names of its private files, which its routes then hide.

    `kept` has the deployed specs whose images are not built again. Their names stay in the label.
    """
    for spec in services:
        names = {name_of(path) for one in copies if one.service == spec["Name"] for path in one.paths}
        names.update(from_labels(kept.get(spec["Name"], {}).get("Labels", {})))
        if names:
            spec["Labels"] = {**spec.get("Labels", {}), LABEL: ",".join(sorted(names))}


def _is_private(folder: str, path: str, read: set[str]) -> bool:
    """Return whether a path in the folder is private by its name or use.

    The caller exempts committed files.
    """
    return bool(_PRIVATE.fullmatch(os.path.basename(path))) or os.path.join(folder, path) in read


def _mounted(mount: Spec, mounts: Sequence[Spec], read: set[str]) -> Iterator[tuple[str, bool]]:
    """Yield the container's paths of a mount's private files, each with whether another mount covers it."""
    options = mount.get("VolumeOptions", {}).get("DriverConfig", {}).get("Options", {})
    source = mount["Source"] if mount["Type"] == "bind" else bound_path(options)
    folder = os.path.realpath(source)
    if not source or is_system_path(folder):
        return
    levels = MAX_BUNDLE_DEPTH if mount.get("ReadOnly") else WRITABLE_LEVELS
    inside = {os.path.relpath(path, folder) for path in read if path.startswith(f"{folder}/")}
    listed = islice(_walk(folder, levels), MAX_BUNDLE_ENTRIES)
    inside.update(path for path in listed if _is_private(folder, path, read))
    if inside:
        inside -= git.tracked_files(folder)
    target = PurePosixPath(mount["Target"])
    within = [one["Target"] for one in mounts if target in PurePosixPath(one["Target"]).parents]
    for path in sorted(inside):
        yield str(target / path), any(map((target / path).is_relative_to, within))


def _walk(folder: str, levels: int) -> Iterator[str]:
    """Yield the readable paths in a folder, breadth first, except those within dependencies and `.git`."""
    prefixes = deque([""])
    while prefixes:
        prefix = prefixes.popleft()
        with suppress(OSError), os.scandir(os.path.join(folder, prefix)) as entries:
            for entry in entries:
                yield prefix + entry.name
                is_skipped = entry.name == ".git" or entry.name in DEPENDENCY_FOLDERS
                if entry.is_dir(follow_symlinks=False) and prefix.count("/") + 1 < levels and not is_skipped:
                    prefixes.append(f"{prefix}{entry.name}/")


def _copied(build: Build, read: set[str]) -> tuple[list[str], list[str]]:
    """Return the private paths that the Dockerfile copies, and those among them that it gets only implicitly.

    A path is explicit if a `COPY` or `ADD`, or an exception in `.dockerignore`, names it.
    """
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
    context = os.path.realpath(build.context)
    private = (path for path in dockerignore.select(build.context, rules) if _is_private(context, path, read))
    committed = git.tracked_files(build.context)
    paths = [path for path in private if path not in committed and _is_swept_up(path, sources)]
    return paths, [path for path in paths if not _is_named(path, named)]


def _is_named(path: str, patterns: set[str]) -> bool:
    """Return whether a pattern is the path itself, or one for env files that matches it, such as `.env*`."""
    for_env_files = (one for one in patterns if os.path.basename(one).startswith(".env"))
    return path in patterns or any(map(PurePosixPath(path).full_match, for_env_files))


def _is_swept_up(path: str, sources: set[str]) -> bool:
    places = (path, *map(str, PurePosixPath(path).parents))
    is_matched = any(fnmatchcase(place, source) for place in places for source in sources if place != ".")
    return "node_modules/" not in path and (is_matched or "." in sources)


def _ignore_file(build: Build) -> str:
    return display_name(dockerignore.file_for(build.context, build.dockerfile))
