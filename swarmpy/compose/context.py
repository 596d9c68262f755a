"""State shared while loading: variables, warnings, bounded file reads and the limits on total work."""

import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from swarmpy.compose.errors import ComposeError, message
from swarmpy.compose.problems import Problems, strict
from swarmpy.compose.reading import Evidence, Reading, kept_warning
from swarmpy.model.text import NOT_UTF8, TextError, decode_text

PROJECT_NAME = "COMPOSE_PROJECT_NAME"
MAX_FILE_BYTES = 2 * 1024 * 1024
MAX_VALUES = 200_000
MAX_TEXT = 16 * 1024 * 1024
"""MAX_VALUES and MAX_TEXT count all files of one load, after aliases, `extends` and variables expand."""


def read_bytes(path: str, where: str, limit: int) -> bytes:
    """Read at most `limit` + 1 bytes of a file, so that the caller can tell that it is too large."""
    try:
        with open(path, "rb") as file:
            return file.read(limit + 1)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or "invalid file name"
        raise ComposeError(where, f"cannot read {path}: {reason}; check the path") from None


@dataclass
class Budget:
    """Counts values and characters, to refuse input that expands without bound."""

    values: int = 0
    text: int = 0

    def spend(self, where: str, values: int, text: int = 0) -> None:
        """Count more input. Raises ComposeError past a limit."""
        self.values += values
        self.text += text
        if self.values > MAX_VALUES or self.text > MAX_TEXT:
            limit = f"{MAX_VALUES:,} values" if self.values > MAX_VALUES else f"{MAX_TEXT >> 20} MiB of text"
            raise ComposeError(
                where,
                f"the stack expands to more than {limit}; use fewer aliases, includes or variables, "
                "or split the stack",
            )


@dataclass
class ProjectName:
    """The value that Compose gives to the variable PROJECT_NAME, and whether a file has relied on it."""

    value: str = ""
    used: bool = False


@dataclass(frozen=True, slots=True)
class VariableUse:
    """A place where a file takes a variable from the environment."""

    name: str
    where: str
    path: str = ""
    """The dotted path of the value, or "" in an env file."""
    is_set: bool = False
    has_effect: bool = False
    """Whether the result would be different without the variable."""
    has_default: bool = False
    text: str | None = field(default=None, repr=False)
    """The whole value that contains the variable, after interpolation. None if the variable is passed to the
    container as it is.
    """
    default: str = field(default="", repr=False)
    source: str = field(default="", repr=False)
    """The same value as `text`, as the file has it before interpolation."""


@dataclass(frozen=True, slots=True)
class EnvFile:
    """An entry of a service's `env_file`."""

    path: str
    where: str
    is_required: bool
    service_key: str
    service: Mapping[str, Any] = field(repr=False)
    in_effect: dict[str, str] = field(default_factory=dict, repr=False)
    """The values that the container gets from this file, and not from a later one or from `environment`."""


class EnvOverlay(Protocol):
    """Variables that are stored outside the project. They override the values in its env files, or replace an
    env file that is missing.
    """

    def stored(self, path: str) -> Mapping[str, str] | None:
        """Return the variables that are stored for an env file, whichever service reads it."""

    def apply(self, file: EnvFile, committed: Mapping[str, str] | None) -> Mapping[str, str] | None:
        """Return what a service gets in place of the file's own values. None stands for a missing file."""

    def note_missing(self, path: str, where: str) -> None:
        """Take note of a required file that is missing. Loading goes on without it."""


@dataclass
class Context:
    """What is needed to read one file. Copies for other files share the warnings and the budget."""

    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    directory: str = "/"
    interpolate: bool = True
    warnings: dict[str, None] = field(default_factory=dict)
    """An ordered set: a line that is used through several aliases is reported once."""
    unresolved: list[str] = field(default_factory=list)
    """Locations of values that were left unparsed because interpolation is off."""
    budget: Budget = field(default_factory=Budget)
    project_name: ProjectName = field(default_factory=ProjectName)
    uses: list[VariableUse] = field(default_factory=list)
    env_files: list[EnvFile] = field(default_factory=list)
    dotenv_paths: list[str] = field(default_factory=list)
    """The files that variables for interpolation were read from."""
    overlay: EnvOverlay | None = None
    reading: Reading = field(default_factory=Reading)
    kept: set[str] = field(default_factory=set)
    """The names of the services in which some value is still read as `docker stack deploy` reads it."""
    skipped_override: tuple[str, str] | None = None
    """The default Compose file and its override file, if the override file exists but is not read."""
    problems: Problems = field(default_factory=strict)
    contents: dict[str, bytes] = field(default_factory=dict, repr=False)
    """The files that have been read, by path. A pipe could not be read again."""

    def note_passed(self, name: str, value: str | None, where: str, path: str = "") -> None:
        """Record that a variable is passed to a container."""
        self.uses.append(VariableUse(name, where, path, is_set=value is not None, has_effect=bool(value)))

    def lookup(self, name: str, where: str, *, has_default: bool = False) -> str | None:
        """Return the value of a variable, or None.

        PROJECT_NAME is the project's name, unless the user sets it.
        """
        value = self.variables.get(name)
        project = self.project_name.value
        if name != PROJECT_NAME or not project or value == project:
            return value
        if value is None and (self.reading.is_complete or not has_default):
            self.project_name.used = True
            return project
        if value is None:
            self.warn(where, kept_warning(f"{name}, which takes its default here,"))
        return value

    def service_name(self, key: str, own: str | None) -> str:
        """Return the name in the cluster of the service `key`, whose `x-swarmpy-name` is `own`."""
        return own or f"{self.project_name.value}_{key}"

    def keeps(self, service: str, where: str, subject: str, evidence: Evidence | None = None) -> bool:
        """Return whether a value that Compose and Docker read differently is still read as Docker does. If
        so, record the service in `kept`, and warn.
        """
        if not self.reading.is_kept(service, evidence):
            return False
        self.kept.add(service)
        self.warn(where, kept_warning(subject))
        return True

    def warn(self, where: str, text: str) -> None:
        """Record a warning."""
        self.warnings[message(where, text)] = None

    def path(self, text: str) -> str:
        """Make a path absolute, relative to the project directory. A leading `~` is $HOME."""
        if text.startswith("~") and "HOME" in self.variables:
            text = self.variables["HOME"] + text[1:]
        if text.startswith("/") or (text.startswith("$") and not self.interpolate):
            return text
        return os.path.normpath(os.path.join(self.directory, text))

    def read(self, path: str, where: str) -> str:
        """Read a UTF-8 file, or standard input for "-". A byte order mark and line ends are normalised."""
        name = display_name(path)
        if path in self.contents:
            data = self.contents[path]
        elif path == "-":
            data = sys.stdin.buffer.read(MAX_FILE_BYTES + 1)
        else:
            data = read_bytes(path, where, MAX_FILE_BYTES)
        self.contents[path] = data
        if len(data) > MAX_FILE_BYTES:
            raise ComposeError(f"{name}:1", f"the file is larger than {MAX_FILE_BYTES >> 20} MiB; split it")
        self.budget.spend(where or f"{name}:1", 20, len(data))
        try:
            text = decode_text(data, name)
        except TextError as error:
            raise ComposeError(error.where, NOT_UTF8) from None
        return text.replace("\r\n" if "\n" in text else "\r", "\n")


def display_name(path: str) -> str:
    """Return a file's name in messages: relative to the working directory if it is below it."""
    return "<stdin>" if path == "-" else path.removeprefix(os.getcwd().rstrip("/") + "/")
