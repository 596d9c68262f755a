"""The loaded project: the merged, normalised Compose model, and its serialisation as YAML."""

from dataclasses import dataclass, field
from typing import Any

import yaml

from swarmpy.compose.context import EnvFile, VariableUse
from swarmpy.compose.merge import KINDS
from swarmpy.compose.problems import Problems, strict
from swarmpy.compose.readers import Section
from swarmpy.compose.reading import Reading
from swarmpy.compose.schema import Variable


class Dumper(yaml.SafeDumper):
    """Quotes strings that this loader or Docker's would read as numbers, such as `1e3` and `089`."""

    def represent_text(self, text: str) -> yaml.ScalarNode:
        """Choose the style of one string."""
        style = '"' if text[:1] in "+-.0123456789" or not text.isprintable() else None
        return self.represent_scalar("tag:yaml.org,2002:str", text, style)


Dumper.add_representer(str, Dumper.represent_text)


@dataclass
class Project:
    """The result of `load`. Profiles, `include`, `extends` and env files are already applied."""

    model: Section = field(repr=False)
    warnings: list[str]
    interpolated: bool = True
    unresolved: list[str] = field(default_factory=list)
    """Locations of values that were left unparsed because interpolation was off."""
    directory: str = "/"
    """The project's folder: that of the first file."""
    uses_name: bool = False
    """Whether the project's name was substituted for COMPOSE_PROJECT_NAME."""
    inactive: list[Section] = field(default_factory=list, repr=False)
    """The services whose profiles are not selected."""
    inactive_names: list[str] = field(default_factory=list)
    variables: list[VariableUse] = field(default_factory=list, repr=False)
    env_files: list[EnvFile] = field(default_factory=list, repr=False)
    problems: Problems = field(default_factory=strict, repr=False, compare=False)
    reading: Reading = field(default_factory=Reading)
    kept: set[str] = field(default_factory=set)
    """The names of the services in which some value is still read as `docker stack deploy` reads it."""
    skipped_override: tuple[str, str] | None = None
    """The default Compose file and its override file, if the override file exists but was not read."""
    dotenv_paths: list[str] = field(default_factory=list)
    files: list[str] = field(default_factory=list)
    """The Compose files that were read, relative to `directory`."""
    run: str = ""
    needed: list[str] = field(default_factory=list)
    """For `swarmpy run`, the key of its service, and those of the services that must start before it."""

    @property
    def name(self) -> str:
        """The top-level `name`, or an empty string."""
        return str(self.model.get("name", ""))

    def dump(self) -> str:
        """Return YAML that loads to the same specs. Secrets appear as their source, never as their value."""
        document = {key: self._plain(self.model[key]) for key in ("name", *KINDS) if self.model.get(key)}
        return yaml.dump(document, Dumper=Dumper, sort_keys=False, allow_unicode=True, width=2**30)

    def _plain(self, value: Any) -> Any:
        if isinstance(value, dict):
            result = {key: self._plain(value[key]) for key in sorted(value)}
            if isinstance(result.get("memory"), int):
                result["memory"] = str(result["memory"])  # Docker's schema accepts only a string here
            return result
        if isinstance(value, list):
            return [self._plain(item) for item in value]
        if isinstance(value, Variable):
            value = value.name
        return value.replace("$", "$$") if isinstance(value, str) and self.interpolated else value
