"""Finds the private files that a service would get along with the project: by its build, or in a folder."""

import os
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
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
from swarmpy.model.storage import is_system_path
from swarmpy.model.text import decode_text, first_few

MAX_LISTED = 10
_PRIVATE = re.compile(r"\.git|.*\.env|\.env\.(?!example|sample|dist|template).*")


class Copy(NamedTuple):
    """The private files of one service, by their paths in the build's context or else in a folder."""

    service: str
    build: Build | None
    paths: list[str]
    unnamed: list[str]
    """Those that neither the Dockerfile nor `.dockerignore` asks for. In a folder, all but `.env`."""


def find(project: compose.Project, stack: str, services: Sequence[Spec] = ()) -> Iterator[Copy]:
    """Yield the copies of `.git`, and of the uncommitted files with variables or secrets."""
    read = [*project.dotenv_paths, *(file.path for file in project.env_files)]
    read += (secret["file"] for secret in project.model.get("secrets", {}).values() if "file" in secret)
    files = set(filter(os.path.isfile, map(os.path.realpath, read)))
    for spec in services:
        mounts = spec["TaskTemplate"]["ContainerSpec"].get("Mounts", ())
        sources = (os.path.realpath(one["Source"]) for one in mounts if one["Type"] == "bind")
        for folder in (source for source in sources if not is_system_path(source)):
            inside = {os.path.relpath(path, folder) for path in files if path.startswith(f"{folder}/")}
            if inside and (paths := sorted(inside - git.tracked_files(folder))):
                yield Copy(spec["Name"], None, paths, [path for path in paths if name_of(path) != ".env"])
    scope = Scope(project.model, stack)
    with suppress(compose.ComposeError):  # the build reports this error, and those below
        for build in (one for one in builds(project.model, stack) if not one.is_remote):
            with suppress(OSError, ValueError):
                paths, unnamed = _copied(build, files)
                images = set(map(with_default_tag, (build.image, *build.tags)))
                for key, service in project.model["services"].items():
                    if paths and with_default_tag(image_name(key, service, stack)) in images:
                        yield Copy(scope.service_name(key), build, paths, unnamed)


def review(copies: list[Copy], choices: list[dict[str, str]], exposed: Collection[str]) -> list[str]:
    """Return a warning for each copy that nobody has allowed. Raises CommandError if an `exposed` service
    has one, since no route hides what a published port serves.
    """
    public = {(one["name"], one["value"]) for one in choices if one["kind"] == PUBLIC_FILE.name}
    warnings = []
    errors = []
    for service, build, everything, unnamed in copies:
        if len(set(map(name_of, everything))) > MAX_NAMES:
            errors.append(f"service {service} gets over {MAX_NAMES} private files: leave out their folders")
        if not (paths := [path for path in unnamed if (service, name_of(path)) not in public]):
            continue
        allow = shlex.join(f"{PUBLIC_FILE.name}={name}" for name in dict.fromkeys(map(name_of, paths)))
        listed = first_few(paths, MAX_LISTED)
        if build is None:
            warnings.append(
                f"service {service} mounts a folder with private files ({listed}). Its routes answer 404 for "
                "those names, but a published port does not. Move them out of it, or let visitors get them "
                f"with 'swarmpy set {service} {allow}'"
            )
            continue
        copied = f"{build.where}: the build of service {service} copies private files ({listed})"
        advice = f"Add a line for each to {_ignore_file(build)}, or run 'swarmpy set {service} {allow}'"
        if service in exposed:
            errors.append(f"{copied}, which visitors of its published port may then download. {advice}")
        else:
            warnings.append(f"{copied}, so its routes answer 404 for those names. {advice}")
    if errors:
        raise CommandError("\n".join([*map(escape_control, errors), "Nothing was changed."]))
    return list(map(escape_control, warnings))


def mark(services: list[Spec], copies: list[Copy], kept: Mapping[str, Spec]) -> None:
    """Label the services for their routes. `kept` has the deployed specs whose images are not built again."""
    for spec in services:
        names = {name_of(path) for one in copies if one.service == spec["Name"] for path in one.paths}
        names.update(from_labels(kept.get(spec["Name"], {}).get("Labels", {})))
        if names:
            spec["Labels"] = {**spec.get("Labels", {}), LABEL: ",".join(sorted(names))}


def _copied(build: Build, read: set[str]) -> tuple[list[str], list[str]]:
    """Return the private paths that the Dockerfile copies, and those of them that nothing names."""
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
    private = (
        path
        for path in dockerignore.select(build.context, rules)
        if _PRIVATE.fullmatch(os.path.basename(path)) or os.path.join(context, path) in read
    )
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
