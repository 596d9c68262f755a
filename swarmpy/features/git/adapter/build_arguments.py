"""Finds the stored credentials that a commit passes as build arguments. It runs in the sandbox."""

import re
from collections.abc import Iterator

from swarmpy.compose.errors import message
from swarmpy.features.git.plan.builds import Section
from swarmpy.features.git.port import LoadOptions
from swarmpy.model.credentials import names_credential
from swarmpy.plan.access.masking import MIN_SECRET_LENGTH, is_harmless

_FOR_BROWSERS = re.compile(r"PUBLIC|PUBLISHABLE", re.IGNORECASE)
_URL_WITH_PASSWORD = re.compile(r"://[^/:@]*:[^/@]+@")


def warnings(section: Section, options: LoadOptions) -> Iterator[str]:
    """Yield a warning for each stored credential that is in a build argument which the Dockerfile uses.

    The warnings name the credential, and never contain its value.
    """
    used = set(re.findall(r"\w+", section.dockerfile))
    for name, value in _credentials(options):
        if arguments := [key for key, text in section.arguments.items() if key in used and value in text]:
            yield message(
                section.where,
                f"the build argument {', '.join(arguments)} has the stored credential {name}, which whoever "
                "gets the image can read in its history. Use a build secret instead: define "
                f"`secrets: {{{name}: {{environment: {name}}}}}`, list it under `build.secrets`, and read it "
                f"with `RUN --mount=type=secret,id={name},env={arguments[0]}`",
            )


def _credentials(options: LoadOptions) -> Iterator[tuple[str, str]]:
    stored = {pair for values in (options.variables, *options.env.files.values()) for pair in values.items()}
    for name, value in sorted(stored):
        if len(value) < MIN_SECRET_LENGTH or is_harmless(name, value) or _FOR_BROWSERS.search(name):
            continue
        if names_credential(name) or _URL_WITH_PASSWORD.search(value):
            yield name, value
