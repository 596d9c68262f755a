"""Lays a stack's stored variables over the env files of its commit. It runs in the sandbox.

Messages name variables and files, never values.
"""

import os
from collections.abc import Collection, Iterator, Mapping

from swarmpy import compose
from swarmpy.compose.context import EnvFile, display_name
from swarmpy.compose.errors import message, quote
from swarmpy.compose.passwords import unset_passwords
from swarmpy.compose.placeholders import escaped
from swarmpy.compose.precedence import overruled
from swarmpy.compose.problems import Problems
from swarmpy.compose.readers import Section
from swarmpy.compose.reading import environment_of
from swarmpy.compose.schema import Variable
from swarmpy.compose.scope import NAME_KEY, is_external
from swarmpy.compose.variables import names_referred_to
from swarmpy.features.git.plan import variables
from swarmpy.features.git.port import LoadOptions


class StoredEnvFiles:
    """Implements `EnvOverlay` for one load. The working directory is the repository's root."""

    def __init__(self, options: LoadOptions) -> None:
        self._options = options
        self._dotenv = variables.dotenv_path(options.files)
        self._running = {name: environment_of(spec) for name, spec in options.deployed.items()}
        self._kept: set[str] = set()
        self._used: set[str] = set()
        self._supplied: set[str] = set()
        self.missing: dict[str, str] = {}
        """The required files that are neither committed nor stored: by path, the FILE:LINE that names each.
        """

    def stored(self, path: str) -> Mapping[str, str] | None:
        """Return the variables that are stored under a file's path."""
        self._used.add(_relative(path))
        return self._options.env.files.get(_relative(path))

    def note_missing(self, path: str, where: str) -> None:
        """Remember a required file, so that one error can name them all."""
        if os.path.isabs(_relative(path)):
            raise compose.ComposeError(where, f"cannot read {path}: No such file in the repository")
        self.missing.setdefault(_relative(path), where)

    def apply(self, file: EnvFile, committed: Mapping[str, str] | None) -> Mapping[str, str] | None:
        """Return the variables that a service gets from a file, or None if there is no such file."""
        stored = self.stored(file.path)
        if _relative(file.path) == self._dotenv and self._options.variables:
            stored = {**self._as_dotenv(file, committed), **(stored or {})}
        if stored is None:
            return committed
        return {**(committed or {}), **stored}

    def _service_name(self, file: EnvFile) -> str:
        return str(file.service.get(NAME_KEY) or f"{self._options.stack}_{file.service_key}")

    def _as_dotenv(self, file: EnvFile, committed: Mapping[str, str] | None) -> dict[str, str]:
        """Return the stored variables as a service gets them through `env_file: .env`.

        A stored value that an admin has not confirmed is held back if it would change what the stack runs
        with. The service then gets the committed value, its running value, or no value.
        """
        values = dict(self._options.variables)
        running = self._running.get(self._service_name(file))
        settled = {*self._options.env.confirmed, *file.service.get("environment", ())}
        for name, value in self._options.variables.items():
            if name in settled or (running and _stands_for(running.get(name), value)):
                continue
            if committed and name in committed:
                if self._may_depend_on_other_value(name, value):
                    values[name] = committed[name]
            elif committed is None and file.is_required:
                values[name] = (running or {}).get(name, value)
            elif running is not None:
                del values[name]
            if values.get(name) != value:
                self._kept.add(name)
        return values

    def _may_depend_on_other_value(self, name: str, value: str) -> bool:
        if not self._running:
            return not self._options.is_preview  # volumes outlast `stack rm`, but those of a preview do not
        return not all(_stands_for(one.get(name, value), value) for one in self._running.values())

    def command(self, verb: str, *flags: str) -> str:
        """Return the command line that changes these variables, up to the stack's name."""
        stack = self._options.parent or self._options.stack
        return variables.command_line(verb, stack, *flags, previews=self._options.is_preview)

    def report_missing(self, problems: Problems) -> None:
        """Add an error for each missing env file, with the command that stores the file.

        The command has --no-deploy, so that it succeeds even while other files are still missing.
        """
        for path, where in self.missing.items():
            target = () if path == self._dotenv else ("--path", path)
            command = self.command("set", *target, "--env-file", "FILE", "--no-deploy")
            text = f"env_file {path} is not committed: store it with `{command}`"
            problems.add(compose.ComposeError(where, text))

    def report_withheld(self, project: compose.Project) -> None:
        """Add an error for each credential that the project uses, that production stores, and previews lack.

        The preview would otherwise run with an empty or default value in its place.
        """
        options = self._options
        used = {("", name) for name in names_referred_to(project) - project.problems.required.keys()}
        for path in (_relative(file.path) for file in project.env_files):
            places = (path, "") if path == self._dotenv else (path,)
            used.update(entry for entry in options.withheld if entry[0] in places)
        lacking: dict[str, list[str]] = {}
        for path, name in sorted(used & options.withheld):
            if name not in (options.env.files.get(path, ()) if path else options.variables):
                lacking.setdefault(path, []).append(name)
        for path, names in lacking.items():
            command = self.command("set", "--path", path) if path else self.command("set")
            values = " ".join(f"{name}=VALUE" for name in names)
            text = "a preview must not run without the credentials that production stores: give previews"
            project.problems.add(compose.ComposeError("", f"{text} their own with `{command} {values}`"))

    def report_unset_passwords(self, project: compose.Project, lost: Collection[str]) -> None:
        """Add one error that names the passwords which a new service would start without.

        The variables in `lost` are left out, because they are reported in an error of their own.
        """
        options = self._options
        settled = {*lost, *options.env.removed, *(name for path, name in options.withheld if not path)}
        found = unset_passwords(project, options.stack, options.deployed)
        if names := [name for name in found if name not in settled]:
            values = " ".join(f"{name}=VALUE" for name in names)
            text = (
                "a new service would start with an empty password, because variables are not set: store "
                f"each, if only as an empty value, with `{self.command('set')} {values}`"
            )
            project.problems.add(compose.ComposeError(found[names[0]], text))

    def supply_files(self, project: compose.Project) -> None:
        """Give each secret and config the content that is stored for its `file`, and report those without.

        Nothing is written to the checkout, where a build's context or a mount could include it.
        """
        services = project.model["services"].values()
        users = (*services, *(service.get("build", {}) for service in services))
        for kind in ("secret", "config"):
            needed = {entry["source"] for user in users for entry in user.get(f"{kind}s", ())}
            for key, item in project.model.get(f"{kind}s", {}).items():
                if "file" in item and not ({"environment", "content"} & item.keys() or is_external(item)):
                    self._supply(project.problems, f"{kind} {quote(key)}", item, is_needed=key in needed)

    def _supply(self, problems: Problems, subject: str, item: Section, *, is_needed: bool) -> None:
        path = _relative(item["file"])
        content = self._options.env.secret_files.get(path)
        is_absent = not os.path.isabs(path) and not os.path.lexists(path)
        if content is None and is_needed and (is_absent or (path, "") in self._options.withheld):
            reason = "is not committed" if is_absent else "is stored only for production"
            command = self.command("set", "--path", path, "--value-file", "FILE", "--no-deploy")
            text = f"the file {path} of {subject} {reason}: store it with `{command}`"
            problems.add(compose.ComposeError(item.at("file"), text))
            self.missing[path] = item.at("file")
            content = b"missing"  # so that loading goes on to the next error
        if content is not None:
            self._supplied.add(path)
            del item["file"]
            item["environment"] = Variable(path, os.fsdecode(content))

    def dropped(self, project: compose.Project) -> set[str]:
        """Return the variables that running services got through `.env`, and that they are about to lose."""
        names = set()
        for file in project.env_files:
            if _relative(file.path) != self._dotenv:
                continue
            running = self._running.get(self._service_name(file), {})
            planned = file.service.get("environment", {})
            for name, value in self._options.erased.items():
                if _stands_for(running.get(name), value) and planned.get(name) != value:
                    names.add(name)
        return names

    def warnings(self, project: compose.Project) -> Iterator[str]:
        """Yield a line for each reason why a stored value does not reach the containers."""
        options = self._options
        if self._kept:
            yield message(
                self._dotenv,
                f"the stored values of {', '.join(sorted(self._kept))} are not applied to this file: the "
                "stack ran without them, and its data may depend on that, as on a database's password. "
                f"To switch, run `{self.command('set', '--use-stored')}`",
            )
        named = set(self._kept)
        for file, names in overruled(project.env_files, options.variables):
            path = _relative(file.path)
            committed = [name for name in names if name not in options.env.files.get(path, ())]
            if committed and path != self._dotenv:
                named.update(committed)
                yield message(
                    file.where,
                    f"env_file {path} overrules the stored {', '.join(committed)}. To replace a value of "
                    f"that file, run `{self.command('set', '--path', path)} NAME=VALUE`",
                )
        passed = {
            pair
            for service in project.model["services"].values()
            for pair in service.get("environment", {}).items()
        }
        idle = {name for name, _ in options.variables.items() - passed} - named - names_referred_to(project)
        for path, values in options.env.files.items():
            if path in self._used and (shadowed := sorted(idle & values.keys())):
                idle = idle.difference(shadowed)
                yield message(
                    "",
                    f"services get {', '.join(shadowed)} from the stored file {path}. To replace a value "
                    f"there, run `{self.command('set', '--path', path)} NAME=VALUE`",
                )
        if idle:
            text = f"stored variables without effect: {', '.join(sorted(idle))}"
            advice = "To pass one on, list its name under `environment`, without a value"
            if any("build" in service for service in project.model["services"].values()):
                advice += (
                    ". They are not in a build's context as .env: if a build needs one, list it under "
                    "`build.args` and as ARG in the Dockerfile, or use `build.secrets`"
                )
            yield message("", f"{text}. {advice}")
        for path in sorted(options.env.files.keys() - self._used):
            yield message("", f"the stored file {path} has no effect on this commit: no `env_file` names it")
        for path in sorted(options.env.secret_files.keys() - self._supplied):
            yield message("", f"the stored file {path} has no effect: no secret or config names it")


def _relative(path: str) -> str:
    """Return the path relative to the repository's root. A path outside the repository stays absolute."""
    return display_name(os.path.normpath(path))


def _stands_for(deployed: str | None, value: str) -> bool:
    """Return whether a variable of a deployed spec was made from `value`."""
    return deployed in (value, escaped(value))
