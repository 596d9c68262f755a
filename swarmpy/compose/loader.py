"""Loading pipeline: find and read the files, resolve `include` and `extends`, merge, apply profiles and
env files."""

import os
import re
from collections import ChainMap
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarmpy.compose import dependencies, discovery, document, kept, keys, precedence, schema, single_run
from swarmpy.compose.build import set_default_context
from swarmpy.compose.context import (
    PROJECT_NAME,
    Context,
    EnvFile,
    EnvOverlay,
    VariableUse,
    display_name,
)
from swarmpy.compose.envfile import read_dotenv, read_env_file
from swarmpy.compose.errors import ComposeError, quote, suggest
from swarmpy.compose.merge import KINDS, Owner, merge_files, merge_included, merge_service
from swarmpy.compose.problems import Problems, strict
from swarmpy.compose.project import Project
from swarmpy.compose.readers import Section, string
from swarmpy.compose.reading import Reading, kept_warning
from swarmpy.compose.scope import NAME_KEY

COMMIT_VARIABLE = "SWARMPY_COMMIT"
MAX_CHAIN = 16
"""Maximum depth of `include`, and of `extends`."""
_File = tuple[str, document.Node]
"""A file's path and its parsed content."""


def load(  # noqa: PLR0913  all but the files are independent keywords
    files: Sequence[str],
    *,
    environ: Mapping[str, str],
    env_files: Sequence[str] = (),
    profiles: Sequence[str] = (),
    interpolate: bool = True,
    name: str = "",
    commit: str = "",
    overlay: EnvOverlay | None = None,
    problems: Problems | None = None,
    reading: Reading | None = None,
    reads_override: bool | None = False,
    contents: dict[str, bytes] | None = None,
    run: single_run.Run | None = None,
) -> Project:
    """Load and merge Compose files. "-" is standard input; without files, `discovery` finds them.

    Variables come from `environ`, then from `env_files` or else the `.env` beside the first file. `name` is
    the stack's name and `commit` the project's git commit, if they are known. With `problems`, a missing
    variable or file is noted there, here and in `convert`, and the caller must check for that. Loads that
    share their `contents` read each file once. `run` selects a service despite its profile.
    """
    provided = {COMMIT_VARIABLE: commit, **environ} if commit else environ
    context = Context(provided, interpolate=interpolate, overlay=overlay, problems=problems or strict())
    context.reading, context.contents = reading or Reading(), {} if contents is None else contents
    env_files = env_files or discovery.env_files(context)
    context, from_files = _project_context(context, _directory_of(files), env_files, "")
    files = files or discovery.compose_files(context, reads_override)
    if _directory_of(files) != context.directory:  # the `.env` that named the files wins over their own
        context, _ = _project_context(context, _directory_of(files), env_files, "")
    parsed = [(path, _parse(path, "", context)) for path in files]
    context.project_name.value = name or _project_name(parsed, context)
    model = _load_files(parsed, context, "", ())
    defined = model.get("services", {})
    needed = single_run.activate(defined, run) if run else []
    model["services"] = _select_services(model, profiles, environ, context)
    if env_files and interpolate:
        precedence.warn_of_overruled(context, from_files)
        precedence.warn_of_unread(context)
    return Project(
        model,
        list(context.warnings),
        interpolate,
        context.unresolved,
        context.directory,
        context.project_name.used,
        [service for key, service in defined.items() if key not in model["services"]],
        [key for key in defined if key not in model["services"]],
        context.uses,
        context.env_files,
        context.problems,
        context.reading,
        context.kept,
        context.skipped_override,
        dotenv_paths=context.dotenv_paths,
        files=[os.path.relpath(path, context.directory) for path in files],
        run=run.key if run else "",
        needed=[key for key in needed if key in model["services"]],
    )


def _directory_of(files: Sequence[str]) -> str:
    return os.path.dirname(os.path.abspath(files[0])) if files else os.getcwd()


def _project_name(files: Sequence[_File], context: Context) -> str:
    """Return the name that Compose gives a project without `-p`."""
    if name := context.variables.get(PROJECT_NAME):
        return name
    roots = (root.value for _, root in reversed(files) if isinstance(root.value, dict))
    written = next((root["name"] for root in roots if "name" in root and root["name"].value), None)
    name = string(written, "name", context) if written else ""
    return re.sub(r"[^a-z0-9_-]", "", (name or os.path.basename(context.directory)).lower()).lstrip("_-")


def _select_services(
    model: Section, profiles: Sequence[str], environ: Mapping[str, str], context: Context
) -> Section:
    """Return the services of the selected profiles, with their env files and dependencies resolved."""
    active = set(profiles) or {
        word.strip() for word in context.variables.get("COMPOSE_PROFILES", "").split(",")
    }
    services = Section(model.at("services"))
    for name, definition in model.get("services", {}).items():
        service = definition.clone()
        wanted = service.pop("profiles", None)
        if not wanted or "*" in active or active.intersection(wanted):
            _check_image(name, service)
            kept.settle(name, service, context)
            _resolve_environment(name, service, environ, context)
            services[name] = service
    if not services:
        advice = (
            "select a profile with --profile or COMPOSE_PROFILES"
            if model.get("services")
            else "add one under `services`"
        )
        raise ComposeError(services.where, f"there are no services to deploy; {advice}")
    dependencies.resolve(services, model["services"], context)
    return services


def _check_image(name: str, service: Section) -> None:
    if service.get("image") or "build" in service:
        return
    keys.check_service(name, service)  # a `provider` needs no image
    raise ComposeError(service.where, f"service {quote(name)} has no image; set `image` or `build`")


def _resolve_device(name: str, volume: Section, context: Context) -> None:
    """Make the `device` of a bind volume absolute, under the same conditions as Compose."""
    options = volume.get("driver_opts", {})
    device = options.get("device", "")
    if (volume.get("driver"), options.get("o")) != ("local", "bind") or device.startswith("{{"):
        return
    if not device or context.path(device) == device:
        return
    if context.reading.is_complete:
        volume["driver_opts"] = options.clone()
        volume["driver_opts"]["device"] = context.path(device)
    else:
        context.warn(options.at("device"), kept_warning(f"the relative device of volume {quote(name)}"))


def _project_context(
    parent: Context, directory: str, env_files: Sequence[str], where: str
) -> tuple[Context, dict[str, str]]:
    """Return the context of a project or included project, and the values of its env files.

    The parent's variables win over the values of the env files.
    """
    context = replace(parent, directory=directory)
    overlay = context.overlay
    values: dict[str, str] = {}
    for path in env_files or [os.path.join(directory, ".env")]:
        stored = overlay.stored(path) if overlay else None
        if os.path.isfile(path) or (env_files and overlay is None):
            scope = replace(context, variables={**values, **(stored or {}), **parent.variables})
            values |= read_dotenv(context.read(path, where), display_name(path), scope)
            context.dotenv_paths.append(os.path.abspath(path))
        elif env_files and overlay and stored is None:
            overlay.note_missing(path, where)
        values.update(stored or {})
        context = replace(context, variables={**values, **parent.variables})
    return context, values


def _parse(path: str, where: str, context: Context) -> document.Node:
    return document.parse(context.read(path, where), display_name(path), context)


def _check_chain(chain: tuple[str, ...], link: str, key: str, where: str) -> None:
    if link in chain:
        cycle = " -> ".join(map(display_name, (*chain[chain.index(link) :], link)))
        raise ComposeError(where, f"`{key}` forms a cycle ({cycle}); remove one of these references")
    if len(chain) > MAX_CHAIN:
        raise ComposeError(where, f"`{key}` is nested more than {MAX_CHAIN} deep; shorten the chain")


def _load_files(files: Sequence[_File], context: Context, where: str, chain: tuple[str, ...]) -> Section:
    """Load one project: a file and its overrides. `chain` holds the files that include it."""
    result: Section | None = None
    for path, root in files:
        real = os.path.realpath(path) if os.path.exists(path) else path
        _check_chain(chain, real, "include", where)
        model: Section = schema.compose_file(root, "", context)
        included = Section()
        for entry in model.pop("include", ()):
            _include(included, entry, context, (*chain, real))
        _add_included(model, included, context)
        if "services" in model:
            extender = _Extender(real, model["services"], context)
            model["services"] = model["services"].clone()
            for name in model["services"]:
                model["services"][name] = extender.extended(real, name)
        result = model if result is None else merge_files(result, model, context)
    if result is None:
        raise ComposeError(where, "`include` names no file; add a path")
    for service in result.get("services", {}).values():
        set_default_context(service, context)
    for name, volume in result.get("volumes", {}).items():
        _resolve_device(name, volume, context)
    return result


def _add_included(model: Section, included: Section, context: Context) -> None:
    """Add the included definitions to a file's own, which override them."""
    for kind, definitions in included.items():
        own = model.setdefault(kind, Section(definitions.where))
        for name, definition in definitions.items():
            if name not in own.tags and own.setdefault(name, definition) != definition:
                own[name] = merge_included(kind, name, definition, own[name], context)


def _include(model: Section, entry: Section, parent: Context, chain: tuple[str, ...]) -> None:
    """Add the definitions of an included project to those of the other included projects, in `model`."""
    directory = entry.get("project_directory") or os.path.dirname(next(iter(entry["path"]), ""))
    context, _ = _project_context(parent, directory, entry.get("env_file", ()), entry.where)
    files = [(path, _parse(path, entry.where, context)) for path in entry["path"]]
    included = _load_files(files, context, entry.where, chain)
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
    """Return the number of values and of characters in a normalised value."""
    if not isinstance(value, dict | list):
        return 1, len(value) if isinstance(value, str) else 0
    children = [*value, *value.values()] if isinstance(value, dict) else value
    weights = [_weight(item) for item in children]
    return 1 + sum(values for values, _ in weights), sum(text for _, text in weights)


class _Extender:
    """Resolves `extends` for the services of one file. Of other files, only the services used are checked."""

    def __init__(self, path: str, services: Section, context: Context) -> None:
        self.files: dict[str, Mapping[str, Any]] = {path: services}
        self.root = context

    def extended(self, path: str, name: str) -> Section:
        """Return the service `name` of the file `path`, merged onto the services that it extends."""
        owner = name, self.files[path][name].get(NAME_KEY)
        return self._resolve(path, name, self.root, (), owner)

    def _resolve(
        self, path: str, name: str, context: Context, chain: tuple[str, ...], owner: Owner
    ) -> Section:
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
        base = self._resolve(path, parent, context, chain, owner)
        context.budget.spend(reference.where, *_weight(base))
        result = merge_service(owner, base, service, context, extends=True)
        result.where = service.where
        return result

    def _open(self, path: str, where: str) -> str:
        real = os.path.realpath(path) if os.path.exists(path) else path
        if real not in self.files:
            root = _parse(path, where, self.root).value
            services = root["services"].value if isinstance(root, dict) and "services" in root else None
            self.files[real] = services if isinstance(services, dict) else {}
        return real


def _read_layer(entry: Section, file: EnvFile, earlier: Section, context: Context) -> Mapping[str, str]:
    """Return the variables of one `env_file` entry, with those of the overlay."""
    written = file.service.get("environment", {})
    exists = os.path.exists(file.path)
    overlay = context.overlay
    if overlay is None:
        if exists:
            return _read_entry(entry, earlier, written, context)
        if file.is_required:
            with context.problems.noted():
                context.read(file.path, file.where)
        return {}
    own = None
    if exists:
        own = _read_entry(entry, earlier, {**(overlay.stored(file.path) or {}), **written}, context)
    values = overlay.apply(file, own)
    if values is None and file.is_required:
        overlay.note_missing(file.path, file.where)
    context.budget.spend(file.where, *_weight(values))
    return values or {}


def _read_entry(
    entry: Section, earlier: Section, written: Mapping[str, str | None], context: Context
) -> Mapping[str, str]:
    """Return the variables in the file of an `env_file` entry.

    Its values can refer to the variables in the service's `environment` (`written`), and to those of
    `earlier` env files.
    """
    text = context.read(entry["path"], entry.where)
    syntax = entry.get("format") or "compose"
    project = entry.get("context", context)
    known = {key: value for key, value in written.items() if value is not None}
    scope = replace(project, variables=ChainMap(project.variables, known))
    values = read_env_file(text, display_name(entry["path"]), syntax, scope, earlier)
    return values if context.interpolate else {key: value.replace("$", "$$") for key, value in values.items()}


def _resolve_environment(name: str, service: Section, environ: Mapping[str, str], context: Context) -> None:
    """Fold `env_file` into `environment`, and fill in variables that have no value."""
    result = Section(service.at("environment"))
    written = service.get("environment", {})
    inherited = Section()
    sources: dict[str, EnvFile | None] = {}
    for entry in service.pop("env_file", ()):
        file = None
        if "values" in entry:
            layer = entry["values"]
            inherited = Section(entry.where, **(inherited | layer))
        else:
            file = EnvFile(entry["path"], entry.where, entry.get("required", True), name, service)
            context.env_files.append(file)
            layer = _read_layer(entry, file, result, context)
        sources |= dict.fromkeys(layer, file)
        result.update(layer)
    result.update(written)
    for key in (key for key in inherited if key not in written and result[key] != inherited[key]):
        context.warn(
            inherited.where,
            f"this env_file overrides {quote(key)} in an earlier file's `environment`, as in `docker stack "
            "deploy`; in Compose, `environment` wins. Set it in one place",
        )
    if "" in result:
        raise ComposeError(result.where, "an environment variable has no name; write NAME=VALUE")
    if context.interpolate:
        _fill_empty_variables(result, f"services.{name}.environment", environ, context)
    for key, source in sources.items():
        if source is not None and key not in written:
            source.in_effect[key] = result[key]
    if result:
        service["environment"] = result


def _fill_empty_variables(
    variables: Section, path: str, environ: Mapping[str, str], context: Context
) -> None:
    """Give each variable that has no value, or an empty one, its value from the user's environment."""
    where = variables.where
    for key, value in variables.items():
        if value == "" and context.reading.variables:
            continue
        # The variable may be empty on purpose, so only a release's record can show that it has lost a value.
        if value == "":
            is_set = key in environ
            has_effect = bool(environ.get(key))
            context.uses.append(VariableUse(key, where, path, is_set, has_effect, has_default=True))
        if value is None:
            variables[key] = context.lookup(key, where)
            context.note_passed(key, variables[key], where, path)
        elif not value and environ.get(key):
            variables[key] = environ[key]
            context.warn(
                where,
                f"{quote(key)} is empty, so it takes its value from your environment, as in `docker stack "
                "deploy`; unset it there to keep it empty",
            )
        context.budget.spend(where, 0, 0 if value else len(variables[key] or ""))
