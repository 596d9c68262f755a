"""Loading pipeline: find and read the files, resolve `include` and `extends`, merge, apply profiles and
env files."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarmpy.compose import dependencies, document, schema
from swarmpy.compose.build import set_default_context
from swarmpy.compose.context import Context, display_name
from swarmpy.compose.envfile import read_dotenv, read_env_file
from swarmpy.compose.errors import ComposeError, quote, suggest
from swarmpy.compose.merge import KINDS, merge_files, merge_service
from swarmpy.compose.project import Project
from swarmpy.compose.readers import Section

DEFAULT_FILES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
MAX_CHAIN = 16
"""Maximum depth of `include`, and of `extends`."""


def load(
    files: Sequence[str],
    *,
    environ: Mapping[str, str],
    env_files: Sequence[str] = (),
    profiles: Sequence[str] = (),
    interpolate: bool = True,
) -> Project:
    """Load and merge Compose files. "-" is standard input; with no files, look for a default name.

    Variables come from `environ`, then from `env_files` or else the `.env` beside the first file.
    """
    context = Context(environ, interpolate=interpolate)
    files = files or [_default_file(context)]
    context = _project_context(context, os.path.dirname(os.path.abspath(files[0])), env_files, "")
    model = _load_files(files, context, "", ())
    active = set(profiles) or {
        name.strip() for name in context.variables.get("COMPOSE_PROFILES", "").split(",")
    }
    services = Section(model.at("services"))
    for name, definition in model.get("services", {}).items():
        service = definition.clone()
        wanted = service.pop("profiles", None)
        if not wanted or "*" in active or active.intersection(wanted):
            if not service.get("image") and "build" not in service:
                raise ComposeError(
                    service.where, f"service {quote(name)} has no image; set `image` or `build`"
                )
            _resolve_environment(service, environ, context)
            services[name] = service
    if not services:
        advice = "select a profile with --profile" if model.get("services") else "add one under `services`"
        raise ComposeError(services.where, f"there are no services to deploy; {advice}")
    dependencies.resolve(services, model["services"], context)
    model["services"] = services
    return Project(model, list(context.warnings), interpolate, context.unresolved, context.directory)


def _default_file(context: Context) -> str:
    found = [name for name in DEFAULT_FILES if os.path.isfile(name)]
    if not found:
        names = ", ".join(DEFAULT_FILES)
        raise ComposeError("", f"no Compose file in the working directory ({names}); name one with -c")
    if len(found) > 1:
        context.warn(f"{found[0]}:1", f"using this file, not {', '.join(found[1:])}; choose with -c")
    stem, extension = os.path.splitext(found[0])
    if os.path.isfile(override := f"{stem}.override{extension}"):
        context.warn(f"{override}:1", f"this file is not read; to apply it, pass -c {found[0]} -c {override}")
    return found[0]


def _project_context(parent: Context, directory: str, env_files: Sequence[str], where: str) -> Context:
    """The context of a project or included project. The parent's variables win over its env files."""
    default = os.path.join(directory, ".env")
    context = replace(parent, directory=directory)
    values: dict[str, str] = {}
    for path in env_files or ([default] if os.path.isfile(default) else []):
        values |= read_dotenv(context.read(path, where), display_name(path), context)
        context = replace(context, variables={**values, **parent.variables})
    return context


def _parse(path: str, where: str, context: Context) -> document.Node:
    return document.parse(context.read(path, where), display_name(path), context)


def _check_chain(chain: tuple[str, ...], link: str, key: str, where: str) -> None:
    if link in chain:
        cycle = " -> ".join(map(display_name, (*chain[chain.index(link) :], link)))
        raise ComposeError(where, f"`{key}` forms a cycle ({cycle}); remove one of these references")
    if len(chain) > MAX_CHAIN:
        raise ComposeError(where, f"`{key}` is nested more than {MAX_CHAIN} deep; shorten the chain")


def _load_files(paths: Sequence[str], context: Context, where: str, chain: tuple[str, ...]) -> Section:
    """Load one project: a file and its overrides. `chain` holds the files that include it."""
    result: Section | None = None
    for path in paths:
        real = os.path.realpath(path) if os.path.exists(path) else path
        _check_chain(chain, real, "include", where)
        model: Section = schema.compose_file(_parse(path, where, context), "", context)
        if "services" in model:
            extender = _Extender(real, model["services"], context)
            model["services"] = model["services"].clone()
            for name in model["services"]:
                model["services"][name] = extender.resolve(real, name, context, ())
        for entry in model.pop("include", ()):
            _include(model, entry, context, (*chain, real))
        result = model if result is None else merge_files(result, model, context)
    if result is None:
        raise ComposeError(where, "`include` names no file; add a path")
    for service in result.get("services", {}).values():
        set_default_context(service, context)
    return result


def _include(model: Section, entry: Section, parent: Context, chain: tuple[str, ...]) -> None:
    """Add the definitions of an included project to `model`."""
    directory = entry.get("project_directory") or os.path.dirname(next(iter(entry["path"]), ""))
    context = _project_context(parent, directory, entry.get("env_file", ()), entry.where)
    included = _load_files(entry["path"], context, entry.where, chain)
    for service in included.get("services", {}).values():
        # Env files are read after merging, but with the variables of the project that names them.
        for env_file in service.get("env_file", ()):
            env_file.setdefault("context", context)
        environment = service.get("environment", {})
        for key, value in environment.items():
            if value is None and context.interpolate:
                environment[key] = context.variables.get(key)
    for kind in KINDS:
        for name, definition in included.get(kind, {}).items():
            existing = model.setdefault(kind, Section(entry.where)).setdefault(name, definition)
            if existing != definition:
                raise ComposeError(
                    definition.where,
                    f"{kind}.{name} is also defined at {existing.where}; rename one, or use an override file",
                )


def _weight(value: Any) -> tuple[int, int]:
    """The number of values and of characters in a normalised value."""
    if not isinstance(value, dict | list):
        return 1, len(value) if isinstance(value, str) else 0
    weights = [_weight(item) for item in ([*value, *value.values()] if isinstance(value, dict) else value)]
    return 1 + sum(values for values, _ in weights), sum(text for _, text in weights)


class _Extender:
    """Resolves `extends` for the services of one file. Of other files, only the services used are checked."""

    def __init__(self, path: str, services: Section, context: Context) -> None:
        self.files: dict[str, Mapping[str, Any]] = {path: services}
        self.root = context

    def resolve(self, path: str, name: str, context: Context, chain: tuple[str, ...]) -> Section:
        """The service `name` of the file `path`, merged onto the services that it extends."""
        found = self.files[path][name]
        service: Section = (
            found if isinstance(found, Section) else schema.service(found, f"services.{name}", context)
        )
        if "extends" not in service:
            return service
        service = service.clone()
        reference = service.pop("extends")
        chain = (*chain, f"{path}#{name}")
        if "file" in reference:
            path = self._open(reference["file"], reference.where)
            context = replace(context, directory=os.path.dirname(reference["file"]))
        parent = reference["service"]
        if parent not in self.files[path]:
            advice = suggest(parent, self.files[path], "define it, or set `file`")
            raise ComposeError(
                reference.where, f"{display_name(path)} has no service {quote(parent)}; {advice}"
            )
        _check_chain(chain, f"{path}#{parent}", "extends", reference.where)
        base = self.resolve(path, parent, context, chain)
        context.budget.spend(reference.where, *_weight(base))
        result = merge_service(base, service, context, extends=True)
        result.where = service.where
        return result

    def _open(self, path: str, where: str) -> str:
        real = os.path.realpath(path) if os.path.exists(path) else path
        if real not in self.files:
            root = _parse(path, where, self.root).value
            services = root["services"].value if isinstance(root, dict) and "services" in root else None
            self.files[real] = services if isinstance(services, dict) else {}
        return real


def _read_layer(entry: Section, context: Context) -> Mapping[str, str | None]:
    """The variables of one `env_file` entry."""
    if "values" in entry:
        return dict(entry["values"])
    if not entry.get("required", True) and not os.path.exists(entry["path"]):
        return {}
    text = context.read(entry["path"], entry.where)
    syntax = entry.get("format") or "compose"
    values = read_env_file(text, display_name(entry["path"]), syntax, entry.get("context", context))
    return values if context.interpolate else {key: value.replace("$", "$$") for key, value in values.items()}


def _resolve_environment(service: Section, environ: Mapping[str, str], context: Context) -> None:
    """Fold `env_file` into `environment`, and fill in variables that have no value."""
    result = Section(service.at("environment"))
    for entry in service.pop("env_file", ()):
        result.update(_read_layer(entry, context))
    result.update(service.get("environment", {}))
    if "" in result:
        raise ComposeError(result.where, "an environment variable has no name; write NAME=VALUE")
    for key, value in result.items() if context.interpolate else ():
        if value is None:
            result[key] = context.variables.get(key)
        elif not value and environ.get(key):
            result[key] = environ[key]
            context.warn(
                result.where,
                f"{quote(key)} is empty, so it takes its value from your environment, as in `docker stack "
                "deploy`; unset it there to keep it empty",
            )
        context.budget.spend(result.where, 0, 0 if value else len(result[key] or ""))
    if result:
        service["environment"] = result
