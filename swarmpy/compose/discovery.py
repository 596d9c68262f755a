"""Finds a project's files when no flag names them: by Compose's variables, or by their default names."""

import os
from collections.abc import Sequence

from swarmpy.compose.context import Context, VariableUse
from swarmpy.compose.errors import ComposeError, NoComposeFile, UnchosenOverride, quote
from swarmpy.compose.reading import kept_warning

DEFAULT_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
OVERRIDE_FILES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
"""Both are in Compose's order of preference."""
FILE, SEPARATOR, ENV_FILES = VARIABLES = ("COMPOSE_FILE", "COMPOSE_PATH_SEPARATOR", "COMPOSE_ENV_FILES")


def override_in(directory: str) -> str:
    """Return the name of the override file that Compose would read in a directory, or ""."""
    return next((name for name in OVERRIDE_FILES if os.path.isfile(os.path.join(directory, name))), "")


def default_file(*, as_compose: bool = True) -> str:
    """Return the name of the Compose file in the working directory, or ""."""
    order = DEFAULT_FILES if as_compose else sorted(DEFAULT_FILES)
    return next(filter(os.path.isfile, order), "")


def env_files(context: Context) -> Sequence[str]:
    """Return the files of COMPOSE_ENV_FILES. As in Compose, `.env` cannot set that variable."""
    return _listed(ENV_FILES, ",", context)


def compose_files(context: Context, reads_override: bool | None) -> Sequence[str]:
    """Return the files of COMPOSE_FILE, or else the default one and possibly its override file.

    Raises UnchosenOverride if there is an override file and `reads_override` is None.
    """
    named = _listed(FILE, context.variables.get(SEPARATOR) or os.pathsep, context)
    # Record the use of the variable, so that a stack that was deployed with it is not later deployed without
    # it by mistake.
    use = VariableUse(FILE, "the environment", is_set=bool(named), has_effect=bool(named), has_default=True)
    if context.reading.is_complete:
        context.uses.append(use)
    for path in named:
        if not os.path.isfile(path):
            raise ComposeError("", f"{FILE} names {quote(path)}, which is no file; correct the variable")
    if named:
        return named
    base = default_file(as_compose=context.reading.is_complete)
    if not base:
        names = ", ".join(DEFAULT_FILES)
        raise NoComposeFile("", f"no Compose file in the working directory ({names}); name one with -c")
    if others := [name for name in DEFAULT_FILES if name != base and os.path.isfile(name)]:
        context.warn(f"{base}:1", f"using this file, not {', '.join(others)}; choose with -c")
    override = override_in(".")
    if override and reads_override is None:
        raise UnchosenOverride(base, override)
    if reads_override and not override:
        raise ComposeError(
            f"{base}:1",
            f"the stack was deployed with an override file, which is missing; put it back, or go on without "
            f"it by adding --compose-file {base}",
        )
    if override and not reads_override:
        context.skipped_override = (base, override)
    return [base, override] if reads_override else [base]


def _listed(variable: str, separator: str, context: Context) -> Sequence[str]:
    paths = [path for path in context.variables.get(variable, "").split(separator) if path]
    if paths and not context.reading.is_complete:
        context.warn("", kept_warning(f"{variable} is skipped, as the stack"))
        return ()
    return paths
