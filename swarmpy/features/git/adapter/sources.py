"""Describes a commit's bind sources for the planner. It runs in the sandbox."""

import os
from collections.abc import Container, Iterator
from pathlib import Path
from typing import Any

from swarmpy import compose
from swarmpy.compose.errors import message
from swarmpy.features.git.adapter import placeholders
from swarmpy.features.git.plan import variables
from swarmpy.features.git.port import LoadOptions
from swarmpy.features.stacks.cli import binds
from swarmpy.model.grants import CHECKOUT


def describe(project: compose.Project, ignored_folders: Container[str] = ()) -> dict[str, dict[str, Any]]:
    """Return the request's `Binds`. Each relative source has a `RepositoryPath`, and belongs to root."""
    described = binds.describe(project, repository=Path(CHECKOUT))
    from_pwd = {
        use.text.partition(":")[0]
        for use in project.variables
        if use.name == "PWD" and use.text and not use.is_set
    }
    for mount in binds.bind_mounts(project):
        source = mount["source"]
        if mount.is_relative or Path(os.path.normpath("/" + source.lstrip("/"))).is_relative_to(CHECKOUT):
            described[source]["RepositoryPath"] = os.path.relpath(os.path.realpath(source), CHECKOUT)
        elif source in from_pwd:
            described[source].update(RepositoryPath="..", Problem="$PWD is not set, so write . in its place")
    for source, bind in described.items():
        bind["IsIgnored"] = bind.get("RepositoryPath", "") in ignored_folders
        entries = bind.get("Entries", ())
        for item in (bind, *entries):
            item.update(UID=0, GID=0)
        if "ProjectPath" in bind:
            root = Path(source).resolve()
            if problem := placeholders.find([*root.parents, *(root / entry["Path"] for entry in entries)]):
                bind.update(Entries=[], Problem=problem)
    return described


def env_warnings(project: compose.Project, options: LoadOptions) -> Iterator[str]:
    """Yield a warning for each env file that has stored values, but is bind-mounted without them."""
    stored = set(options.env.files)
    if options.variables:
        stored.add(variables.dotenv_path(options.files))
    for mount in binds.bind_mounts(project):
        if (path := os.path.relpath(mount["source"], CHECKOUT)) in stored and os.path.isfile(mount["source"]):
            text = (
                f"{path} is mounted as it is committed, without the stored values: name it under `env_file`"
            )
            yield message(mount.where, text)
