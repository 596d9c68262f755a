"""Loads a commit's Compose files as `stack deploy --build` does. It runs only inside the sandbox."""

import errno
import io
import os
import tarfile
from collections.abc import Container, Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from swarmpy import compose
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose import build as sections
from swarmpy.compose import image_names
from swarmpy.compose.context import display_name
from swarmpy.compose.errors import NoComposeFile, message, quote
from swarmpy.compose.problems import Problems
from swarmpy.compose.readers import Section as Definition
from swarmpy.compose.reading import Reading
from swarmpy.compose.scope import IMAGE_LABEL, NAME_KEY, Scope, is_external
from swarmpy.compose.single_run import Run
from swarmpy.compose.variables import lost_variables
from swarmpy.features.git.adapter import build_arguments, lfs, placeholders, sources, starter
from swarmpy.features.git.adapter.env_files import StoredEnvFiles
from swarmpy.features.git.adapter.jail import MAX_DATA_BYTES
from swarmpy.features.git.adapter.sections import check_section, ignore_rules
from swarmpy.features.git.plan import preview_hosts, preview_routes, variables
from swarmpy.features.git.port import LoadOptions, Project
from swarmpy.features.images.cli import dockerignore
from swarmpy.features.stacks.cli import external
from swarmpy.features.stacks.cli.request import describe_stack
from swarmpy.features.stacks.plan.deploy import OptionalKeys
from swarmpy.features.stacks.plan.label_routes import conversion
from swarmpy.features.stacks.plan.label_routes.guard import with_protections
from swarmpy.model import decoding
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.grants import CHECKOUT
from swarmpy.model.labels import TEMPORARY_LABEL

DIRECTORY = CHECKOUT
MAX_SECTIONS = 30
MAX_MESSAGES = 100
Contexts = list[tuple[str, list[dockerignore.Rule]]]
"""The directory of each section's context, and the rules of its `.dockerignore`."""
EMPTY_FILE = "/empty.env"
"""Takes the place of the `.env` in the repository, as `--env-file` does for `stack deploy`."""
_BAD_INPUT = (
    compose.ComposeError,
    InvalidArgument,
    CommandError,
    OSError,
    ValueError,
    RecursionError,
    MemoryError,
)
_ONLY_COMMITTED = (
    ". Only committed files exist, and submodules are not checked out. For values that must not be "
    "committed, name the variables of --env-file under `environment`, in a service or a secret"
)


def load(options: LoadOptions, ignored_folders: Container[str] = ()) -> tuple[Project, Contexts]:
    """Load the project in `DIRECTORY`.

    Where possible, loading continues after an error, so that all errors are reported together.
    """
    os.chdir(DIRECTORY)
    options = _with_preview_hosts(options)
    env_files = StoredEnvFiles(options)
    names: list[str] = []
    problems = Problems(how_to_set=f"set it with `{env_files.command('set', '--no-deploy')} NAME=VALUE`")
    try:
        project = _load_files(options, env_files, problems)
        names += _names(project, options.stack)
        if options.is_preview:
            _prepare_preview(project, options, problems)
        _use_own_image_names(project, options)
        stack = _convert(project, options)
        with problems.noted():
            _check_variables(project, stack, options, env_files)
        for error in external.unprotected_networks(lambda: options.networks, project, options.stack):
            problems.add(error)
        warnings = [
            *env_files.warnings(project),
            *sources.env_warnings(project, options),
            *stack.warnings,
            *compose.explain_updates(
                stack, options.stack, options.deployed, is_known=options.recorded is not None
            ),
        ]
        with problems.noted():
            placeholders.check_files(project)
        builds = _builds(project, options)
        names += (build.image for build in builds)
        if len(builds) > MAX_SECTIONS:
            raise compose.ComposeError("", f"it builds more than {MAX_SECTIONS} images: split the stack")
        checked = []
        for build in builds:
            with problems.noted():
                checked.append(check_section(build, warnings))
                warnings += build_arguments.warnings(checked[-1], options)
        contexts = [(build.context, ignore_rules(build)) for build in builds]
        request = describe_stack(project, options.stack, stack, sources.describe(project, ignored_folders))
        lfs_files = lfs.objects_of(placeholders.lfs_pointers(project, contexts))
    except NoComposeFile:
        return Project(error=starter.advice(options), lacks_compose_file=True), []
    except _BAD_INPUT as error:
        problems.add(_as_compose_error(error))
        unread = starter.unread_files(options)
        return Project(error=_explain(problems), warnings=unread, names=(*names, *env_files.missing)), []
    loaded = Project(
        request=request | {"TagVariables": image_names.tag_variables(project, options.stack)},
        sections=checked,
        warnings=_limited(warnings),
        names=(*names, *env_files.missing),
        error=_explain(problems),
        lfs_files=lfs_files,
        has_stand_ins=bool(problems.required),
    )
    return loaded, contexts


def _builds(project: compose.Project, options: LoadOptions) -> list[sections.Build]:
    builds = sections.builds(project.model, options.stack)
    if not options.run:
        return builds
    services = project.model["services"]
    images = {
        sections.image_name(key, services[key], options.stack) for key in (options.run, *project.needed)
    }
    labels = (spec["Labels"] for spec in options.deployed.values())
    deployed = {one.get(IMAGE_LABEL) for one in labels if TEMPORARY_LABEL not in one}
    # a run reuses the images that are deployed
    return [build for build in builds if build.image in images - deployed]


def _with_preview_hosts(options: LoadOptions) -> LoadOptions:
    """Add the variables that hold a preview's host names.

    Finding the hosts takes a trial load of the project. Its errors are ignored, because the real load reports
    them again.
    """
    own = options.provided.get(preview_hosts.VARIABLE)
    if own is None:
        return options
    services = []
    with suppress(*_BAD_INPUT):
        project = _load_files(options, StoredEnvFiles(options), Problems())
        services = _convert(project, options).services
    hosts = preview_hosts.variables(own, services, options.deployed.values())
    return replace(options, provided=options.provided | hosts)


def _load_files(options: LoadOptions, env_files: StoredEnvFiles, problems: Problems) -> compose.Project:
    reads_dotenv = variables.reads_dotenv(options.variables, options.env, previews=options.is_preview)
    try:
        project = compose.load(
            options.files,
            environ=options.variables | options.provided,
            env_files=[] if reads_dotenv else [EMPTY_FILE],
            name=options.stack,
            commit=options.commit,
            overlay=env_files,
            reading=Reading(
                env_files=options.compose_env_files or options.has_compose_reading,
                variables=options.has_compose_reading,
                keeps=options.keeps,
                deployed=options.deployed,
                inherited=options.inherited_reading,
            ),
            reads_override=options.reads_override,
            problems=problems,
            run=Run(options.run, options.no_deps) if options.run else None,
        )
    finally:
        env_files.report_missing(problems)  # a missing file may be the cause of another error
    if project.skipped_override:
        text = "this file is skipped, as it may be meant for development"
        project.warnings.insert(0, message(f"{project.skipped_override[1]}:1", text))
    env_files.report_withheld(project)
    env_files.supply_files(project)
    for address, key in options.routed.items():
        if key not in project.model["services"]:
            problems.add(_missing_service(project, options, address))
    return project


def _convert(project: compose.Project, options: LoadOptions) -> compose.Stack:
    stack = compose.convert(project, options.stack, options.routed.values())
    if options.stack_settings and options.label_inputs:
        outcome = conversion.convert(options.label_inputs, stack.networks, stack.services)
        for name, text in outcome.errors:
            project.problems.add(compose.ComposeError(stack.locations[f"service/{name}"], text))
        optional = decoding.convert(stack.optional, dict[str, OptionalKeys])
        stack.optional = msgspec.to_builtins(outcome.optional_keys(optional))
        settings = with_protections(options.stack_settings, outcome.protections)
        preview_routes.apply(settings, stack.services, options.parent_hosts)
    return stack


def _missing_service(project: compose.Project, options: LoadOptions, address: str) -> compose.ComposeError:
    services = project.model["services"]
    key = options.routed[address]
    if key in project.inactive_names:
        problem = "whose profile is not selected: name that in the variable COMPOSE_PROFILES"
    else:
        problem = f"which is not among this commit's ({', '.join(services)[:200]}): add it"
    if not options.is_preview:
        problem += (
            f", move the route with `swarmpy stack follow --route SERVICE={address} {options.stack}`, or "
            "remove it with --route-rm"
        )
    return compose.ComposeError(services.where, f"route {address} leads to service {quote(key)}, {problem}")


def _names(project: compose.Project, stack: str) -> Iterator[str]:
    scope = Scope(project.model, stack)
    for key in project.model["services"]:
        yield from (f"services.{key}", f'service "{key}"', scope.service_name(key))
    yield f"{stack}_default"
    for kind in ("networks", "volumes", "secrets", "configs"):
        for key, definition in project.model.get(kind, {}).items():
            yield from (scope.name(key, definition), f"{kind}.{key}", f'{kind[:-1]} "{key}"')
    yield from (display_name(file.path) for file in project.env_files)


def _use_own_image_names(project: compose.Project, options: LoadOptions) -> None:
    def is_wanted(name: str, _own: str) -> bool:
        return not image_names.may_push(options.stack, options.grants, name)

    image_names.use_own_names(project.model, options.stack, is_wanted)


def _as_compose_error(error: Exception) -> compose.ComposeError:
    if isinstance(error, compose.ComposeError):
        return error
    if isinstance(error, MemoryError):
        return compose.ComposeError("", f"loading it takes over {MAX_DATA_BYTES >> 20} MiB: split the stack")
    return compose.ComposeError("", str(error).partition("\n")[0] or type(error).__name__)


def _explain(problems: Problems) -> str:
    lines = []
    for error in _limited(list(problems.errors)):
        text = error[:700]
        if os.strerror(errno.ENOENT) in text:
            text += _ONLY_COMMITTED
        lines.append(text)
    return "\n".join(lines)


def _limited(messages: list[str]) -> tuple[str, ...]:
    if len(messages) <= MAX_MESSAGES:
        return tuple(messages)
    return (*messages[:MAX_MESSAGES], f"only {MAX_MESSAGES} of {len(messages)} such messages are shown")


def _prepare_preview(project: compose.Project, options: LoadOptions, problems: Problems) -> None:
    """Refuse the definitions by which a preview could share production's objects.

    Each built service is given the image name that it has in production. `_use_own_image_names` then
    redirects every reference to that name to the preview's own image.
    """

    def refuse(definition: Definition, key: str) -> None:
        message = f"a preview shares nothing with other stacks: remove `{key}`"
        problems.add(compose.ComposeError(definition.at(key), message))
        del definition[key]  # so that no grant is advised for it

    if options.label_inputs and options.label_inputs.choice:  # the proxy's network becomes the preview's own
        for network in filter(is_external, project.model.get("networks", {}).values()):
            network.clear()
    for kind in ("networks", "volumes", "secrets", "configs"):
        for definition in project.model.get(kind, {}).values():
            if is_external(definition):
                refuse(definition, "external")
            if "name" in definition:
                refuse(definition, "name")
    for key, service in project.model["services"].items():
        if NAME_KEY in service:
            refuse(service, NAME_KEY)
        if "build" in service:
            service["image"] = sections.image_name(key, service, options.parent)


def _check_variables(
    project: compose.Project, stack: compose.Stack, options: LoadOptions, env_files: StoredEnvFiles
) -> None:
    """Refuse a deployment in which a variable loses its value, or a password is unset.

    Variables that an admin has removed by name are exempt.
    """
    found = lost_variables(project, stack, options.stack, options.deployed, options.recorded, builds=True)
    lost = {item.name: item.where for item in found if item.name not in options.env.removed}
    names = sorted(lost.keys() | env_files.dropped(project))
    env_files.report_unset_passwords(project, names)
    if not names:
        return
    advice = f"set each, if only to nothing, with `{env_files.command('set')} NAME=VALUE`"
    if options.erased:
        advice = f"add each to the file, or remove it with `{env_files.command('unset')} NAME`"
    raise compose.ComposeError(
        next(iter(lost.values()), ""),
        f"the stack was deployed with variables that are not set ({', '.join(names)}): {advice}",
    )


def pack(context: str, rules: list[dockerignore.Rule], target: io.RawIOBase) -> None:
    """Write a context as a tar archive. The builder adds the Dockerfile and a `.dockerignore` of its own."""
    with tarfile.open(fileobj=target, mode="w|", bufsize=1 << 17) as tar:
        for member in dockerignore.select(context, rules):
            if member.partition("/")[0] != ".dockerignore":
                tar.add(Path(context, member), member, recursive=False, filter=_owned_by_root)


def _owned_by_root(info: tarfile.TarInfo) -> tarfile.TarInfo:
    info.uid = info.gid = 0
    info.uname = info.gname = ""
    info.mtime = int(info.mtime)
    return info
