"""Finds what a checkout has only in name: submodules, and the files of Git LFS. It runs in the sandbox."""

import os
import re
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from swarmpy import compose
from swarmpy.compose.context import display_name
from swarmpy.features.git.plan.dockerfile import BUILD_ELSEWHERE
from swarmpy.features.images.cli import dockerignore
from swarmpy.features.stacks.cli import binds
from swarmpy.model.grants import CHECKOUT

MAX_POINTER_BYTES = 1024
_SUBMODULE = "a submodule, which a followed stack does not fetch"
_LFS_FILE = "a Git LFS file that cannot be fetched"
_POINTER = re.compile(rb"version https://git-lfs\.github\.com/spec/v1\r?\n(?:ext-.*\n)*oid sha256:")


def check_files(project: compose.Project) -> None:
    """Raise ComposeError if a secret, config, bind mount or whole build context would lack its content."""
    advice = "commit the content itself"
    for kind in ("secrets", "configs"):
        for definition in project.model.get(kind, {}).values():
            if "file" in definition:
                _check([Path(definition["file"]).resolve()], definition.at("file"), advice)
    for service in project.model["services"].values():
        mounts = (mount for mount in service.get("volumes", ()) if mount.get("type") == "bind")
        _check((Path(mount["source"]).resolve() for mount in mounts), service.at("volumes"), advice)
        if "build" in service:
            context = Path(service["build"].get("context", ".")).resolve()
            _check((context, *context.parents), service.at("build"), f"{advice}, or {BUILD_ELSEWHERE}")


def check_context(context: str, rules: list[dockerignore.Rule], where: str) -> None:
    """Raise ComposeError if a build would lack a part of its context."""
    advice = (
        "add it to .dockerignore if the image does not need it; otherwise commit the content itself, or "
        f"{BUILD_ELSEWHERE}"
    )
    _check(_needed(Path(context), rules), where, advice)


def lfs_pointers(
    project: compose.Project, contexts: Iterable[tuple[str, list[dockerignore.Rule]]]
) -> set[Path]:
    """Return the pointers of Git LFS among the project's secrets, configs, bind sources and contexts."""
    paths = []
    for kind in ("secrets", "configs"):
        paths += [
            Path(one["file"]).resolve() for one in project.model.get(kind, {}).values() if "file" in one
        ]
    for mount in binds.bind_mounts(project):
        source = Path(mount["source"]).resolve()
        if source.is_relative_to(CHECKOUT):
            paths += [source, *source.rglob("*")]
    for context, rules in contexts:
        paths += [Path(context, member) for member in dockerignore.select(context, rules)]
    return {path for path in paths if _kind(path) == _LFS_FILE}


def _needed(context: Path, rules: list[dockerignore.Rule]) -> Iterator[Path]:
    for rule in rules:
        if rule.exception:  # it may ask for a part of a submodule that is otherwise ignored
            yield from (context / rule.pattern).parents
    yield from (context / member for member in dockerignore.select(str(context), rules))


def find(paths: Iterable[Path]) -> str:
    """Describe the first of the paths that lacks its content, or return ""."""
    for path in paths:
        if kind := _kind(path):
            return f"{display_name(str(path))} is {kind}"
    return ""


def _check(paths: Iterable[Path], where: str, advice: str) -> None:
    if problem := find(paths):
        raise compose.ComposeError(where, f"{problem}: {advice}")


def _kind(path: Path) -> str:
    """Say what the path is a placeholder for, or return "".

    git stores no empty directory, so one in a checkout is the place of a submodule.
    """
    with suppress(FileNotFoundError, NotADirectoryError):
        found = path.lstat()
        if stat.S_ISDIR(found.st_mode) and not os.listdir(path):
            return _SUBMODULE
        is_small = stat.S_ISREG(found.st_mode) and found.st_size < MAX_POINTER_BYTES
        if is_small and _POINTER.match(path.read_bytes()):
            return _LFS_FILE
    return ""
