"""Loads the Compose files of a command, with the reading that the stack has: Compose's or Docker's."""

import os
from contextlib import suppress
from functools import cache

from swarmpy import compose
from swarmpy.cli.commands.volumes.handlers import VOLUMES
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client
from swarmpy.compose.context import EnvSyntax
from swarmpy.compose.problems import Problems
from swarmpy.compose.scope import Scope
from swarmpy.compose.single_run import Run
from swarmpy.compose.variables import environment_of
from swarmpy.features.stacks.cli import git
from swarmpy.features.stacks.cli.handlers import list_stack_objects


class Files:
    """The files that a command's flags name, for the stack `name` if it has one. `run` goes to the loader."""

    def __init__(self, parsed: ParsedArgs, name: str = "", run: str = "") -> None:
        self._run = Run(run, parsed.get_bool("no-deps")) if run else None
        self._parsed = parsed
        self._name = name
        self._paths = parsed.get_list("compose-file")
        self._commit = git.head(os.path.dirname(os.path.abspath(self._paths[0])) if self._paths else ".")
        self._contents: dict[str, bytes] = {}

    def load(self, problems: Problems, env_syntax: EnvSyntax | None = None) -> compose.Project:
        """Load the project, by default with Docker's reading. Raises ComposeError."""
        return compose.load(
            self._paths,
            environ=os.environ,
            env_files=self._parsed.get_list("env-file"),
            profiles=self._parsed.get_list("profile"),
            interpolate=not self._parsed.get_bool("skip-interpolation"),
            name=self._name,
            problems=problems,
            commit=self._commit,
            env_syntax=env_syntax,
            contents=self._contents,
            run=self._run,
        )

    def syntax_for(self, client: Client, reading: str) -> EnvSyntax:
        """Return how to load the files, given the `reading` in the stack's history."""
        if reading == "compose" or (reading == "new" and not self._has_volume(client)):
            return EnvSyntax(is_compose=True, merges_as_compose=True)

        @cache
        def running() -> list[dict[str, str]]:
            return [
                environment_of(one["Spec"]) for one in list_stack_objects(client, self._name, "/services")
            ]

        return EnvSyntax(running=running)

    def _has_volume(self, client: Client) -> bool:
        """Return whether a node has one of the files' volumes, which the cluster may never have used."""
        names = set()
        with suppress(compose.ComposeError):  # the next load reports it
            model = self.load(Problems()).model
            scope = Scope(model, self._name)
            names = {scope.name(key, definition) for key, definition in model.get("volumes", {}).items()}
        if not names:
            return False
        listing = client.get(VOLUMES)
        holders = (listing, *listing["unreachable"])
        return any(volume["name"] in names for holder in holders for volume in holder["volumes"])
