"""Loads a command's Compose files in the way that the stack reads them, with or without the override file."""

import os
import shlex
from contextlib import suppress
from typing import Any

from swarmpy import compose
from swarmpy.cli.commands.volumes.handlers import VOLUMES
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.compose import discovery
from swarmpy.compose.errors import UnchosenOverride, message
from swarmpy.compose.problems import Problems
from swarmpy.compose.reading import Reading
from swarmpy.compose.scope import Scope
from swarmpy.compose.single_run import Run
from swarmpy.features.stacks.cli import git
from swarmpy.features.stacks.cli.handlers import list_stack_objects
from swarmpy.model.labels import TEMPORARY_LABEL
from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.text import without_passwords

History = dict[str, Any]
"""The reply of `GET /releases`."""
_COMPOSE_PROJECT_LABEL = "com.docker.compose.project"


class Files:
    """The files that a command's flags name, for the stack `name` if it has one. `run` goes to the loader."""

    def __init__(self, parsed: ParsedArgs, name: str = "", run: str = "") -> None:
        self._run = Run(run, parsed.get_bool("no-deps")) if run else None
        self._parsed = parsed
        self._name = name
        self._paths = parsed.get_list("compose-file")
        self._commit = git.head(os.path.dirname(os.path.abspath(self._paths[0])) if self._paths else ".")
        self._contents: dict[str, bytes] = {}

    def load(self, problems: Problems) -> compose.Project:
        """Load the project as for a new stack, but without its override file. Raises ComposeError."""
        return _with_advice(self._load(problems, Reading(), reads_override=False))

    def load_for_stack(self, problems: Problems, client: Client, history: History) -> compose.Project:
        """Load the project as the stack reads it. Raises ComposeError or CommandError."""
        specs = (item["Spec"] for item in list_stack_objects(client, self._name, "/services"))
        deployed = {spec["Name"]: spec for spec in specs if TEMPORARY_LABEL not in spec["Labels"]}
        choice = history.get("override")
        reads_override = None
        if choice or _has_been_deployed(deployed, history):
            reads_override = bool(choice and choice["is_read"])
        reading = self._reading(client, history, deployed)
        try:
            project = self._load(problems, reading, reads_override=reads_override)
        except UnchosenOverride as error:
            raise CommandError(self._ask(error)) from None
        return project if choice else _with_advice(project)

    def _load(self, problems: Problems, reading: Reading, *, reads_override: bool | None) -> compose.Project:
        return compose.load(
            self._paths,
            environ=os.environ,
            env_files=self._parsed.get_list("env-file"),
            profiles=self._parsed.get_list("profile"),
            interpolate=not self._parsed.get_bool("skip-interpolation"),
            name=self._name,
            problems=problems,
            commit=self._commit,
            reading=reading,
            reads_override=reads_override,
            contents=self._contents,
            run=self._run,
        )

    def _reading(self, client: Client, history: History, deployed: dict[str, Any]) -> Reading:
        if self._parsed.get_bool("read-as-compose") or self._parsed.get_bool("take-over"):
            return Reading(deployed=deployed)
        stored = history.get("reading")
        keeps = history.get("keeps", "everything")
        if stored == "new" and not self._has_volume(client):
            return Reading(keeps="nothing" if keeps == "deployed" else keeps)
        return Reading(stored == "compose", stored == "compose", keeps, deployed)

    def _has_volume(self, client: Client) -> bool:
        """Return whether a node has one of the files' volumes, even if the cluster has never used it.

        A volume that `docker compose` created does not count, because its data was written with the files
        read as Compose reads them.
        """
        names = set()
        for reading in (Reading(), Reading(env_files=False, variables=False, keeps="everything")):
            with suppress(compose.ComposeError):  # the next load reports it
                model = self._load(Problems(), reading, reads_override=False).model
                scope = Scope(model, self._name)
                names |= {scope.name(key, definition) for key, definition in model.get("volumes", {}).items()}
        if not names:
            return False
        listing = client.get(VOLUMES)
        volumes = (volume for holder in (listing, *listing["unreachable"]) for volume in holder["volumes"])
        return any(one["name"] in names and _COMPOSE_PROJECT_LABEL not in one["labels"] for one in volumes)

    def _ask(self, error: UnchosenOverride) -> str:
        return "\n".join(
            [
                f"{error}. Choose for stack {self._name}; it remembers the choice.",
                f"With it:    {self._command(error.base, error.override)}",
                f"Without it: {self._command(error.base)}",
                "Nothing was changed.",
            ]
        )

    def _command(self, *paths: str) -> str:
        """Return the command line that was typed, with these files."""
        parsed = self._parsed
        program, *command = parsed.path.split()
        files = [word for path in paths for word in ("-c", path)]
        words = [program, *parsed.global_words, *command, *files, *map(without_passwords, parsed.words)]
        return message("", shlex.join(words))


def _has_been_deployed(specs: dict[str, Any], history: History) -> bool:
    """Return whether the stack has services other than those that `swarmpy run` started for a command."""
    if history.get("variables") is not None:
        return bool(specs)
    return not all(is_from_compose(spec["Labels"]) for spec in specs.values())


def _with_advice(project: compose.Project) -> compose.Project:
    if project.skipped_override:
        base, override = project.skipped_override
        text = f"this file is not read; choose with -c {base} -c {override}, or with -c {base} alone"
        project.warnings.insert(0, message(f"{override}:1", text))
    return project


def override_choice(parsed: ParsedArgs, history: History) -> dict[str, Any] | None:
    """Return the override choice that the files of `-c` imply, or None.

    There is a choice only if the first file has a default name, and an override file is known.
    """
    paths = [os.path.abspath(path) for path in parsed.get_list("compose-file")]
    if not paths or os.path.basename(paths[0]) not in discovery.DEFAULT_FILES:
        return None
    directory, base = os.path.split(paths[0])
    for name in discovery.OVERRIDE_FILES:
        if os.path.join(directory, name) in paths:
            return {"base": base, "override": name, "is_read": True}
    skipped = discovery.override_in(directory) or (history.get("override") or {}).get("override")
    return {"base": base, "override": skipped, "is_read": False} if skipped else None
