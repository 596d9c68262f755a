"""The kinds of choices that `swarmpy set` stores. docs/reference/settings.md has a row for each."""

import posixpath
import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from swarmpy.model.labels import private_files

MAX_VALUE_LENGTH = 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class ChoiceKind:
    """One kind of choice. A service or stack can have several values of it."""

    name: str
    scope: Literal["service", "stack"]
    effect: str
    """One phrase for listings, in which {} stands for the value."""
    parse: Callable[[str], str] | None = None
    """Returns the stored form of a value, or raises ValueError with the reason. The field is None for a kind
    that takes no value.
    """
    for_deployers: bool = False
    is_inherited: bool = True
    """Whether previews and new clones get it from their source."""

    def command(self, name: str, value: str = "", *, remove: bool = False) -> str:
        """Return the command that makes this choice for a service or stack, or that ends it."""
        choice = f"{self.name}={value}" if value else self.name
        return f"swarmpy set {'--rm ' if remove else ''}{name} {shlex.quote(choice)}"


def absolute_path(text: str) -> str:
    """Return the normal form of an absolute path. Raises ValueError."""
    if not text.startswith("/"):
        raise ValueError("it must be an absolute path")
    return posixpath.normpath(f"/{text.lstrip('/')}")


def _folder(text: str) -> str:
    path = absolute_path(text)
    if path == "/" or "{{" in path:
        raise ValueError("it must be a folder below /, without a template")
    return path


KEEP = ChoiceKind(
    name="keep",
    scope="service",
    effect="the folder {} is a volume, which the next task gets with its content",
    parse=_folder,
    for_deployers=True,
    is_inherited=False,
)
SCRATCH = ChoiceKind(
    name="scratch",
    scope="service",
    effect="{} is scratch: no task waits for it, and snapshots leave it out",
    parse=absolute_path,
    for_deployers=True,
)
PUBLIC_FILE = ChoiceKind(
    name="public-file",
    scope="service",
    effect="its image and its folders may have {}, and visitors may get that",
    parse=private_files.parse_name,
    for_deployers=True,
)
CLOSED_PORTS = ChoiceKind(
    name="closed-ports",
    scope="stack",
    effect="it may start with neither a route nor a port",
    for_deployers=True,
)
ONE_FOLDER = ChoiceKind(
    name="one-folder",
    scope="service",
    effect="its replicas may share a folder, although it looks like a database",
    for_deployers=True,
)
OPTIONAL_SNAPSHOT = ChoiceKind(
    name="optional-snapshot",
    scope="stack",
    effect="a release goes on if its snapshot cannot be taken",
    for_deployers=True,
    is_inherited=False,
)


def _source(text: str) -> str:
    if not text.startswith("/") and "/" in text:
        raise ValueError("it must be a volume's name, or the absolute path of a bind source")
    return posixpath.normpath(text)


OTHER_WRITERS = ChoiceKind(
    name="other-writers",
    scope="service",
    effect="containers that are no tasks may write to {} too",
    parse=_source,
    for_deployers=True,
    is_inherited=False,
)


def _outage(text: str) -> str:
    if not re.fullmatch(r"[^@]+@[-0-9T:]+Z", text):
        raise ValueError("it must be NODE@TIME, as 'swarmpy explain' prints it for the service that waits")
    return text


NODE_OFF = ChoiceKind(
    name="node-off",
    scope="service",
    effect="it may leave its task on network storage behind in the outage {}",
    parse=_outage,
    for_deployers=True,
    is_inherited=False,
)
FAILOVER = ChoiceKind(
    name="failover",
    scope="service",
    effect="it fails over on network storage even if its node may only be cut off",
    for_deployers=True,
)
LABEL_ROUTES = ChoiceKind(
    name="label-routes",
    scope="stack",
    effect="its labels for other proxies are its routes, and are left out of its services",
    for_deployers=True,
)
NO_LABEL_ROUTES = ChoiceKind(
    name="no-label-routes",
    scope="stack",
    effect="its labels for other proxies are left out of its services, and make no routes",
    for_deployers=True,
)


def _protection(text: str) -> str:
    if not re.fullmatch(r"[!-~]{1,100}", text):
        raise ValueError("it must be the name of a middleware, matcher or directive, as the error prints it")
    return text


SKIP_PROTECTION = ChoiceKind(
    name="skip-protection",
    scope="service",
    effect="its routes go without {}, which its labels ask of another proxy",
    parse=_protection,
    for_deployers=True,
)


def _port(text: str) -> str:
    if not re.fullmatch(r"(0|[1-9][0-9]{0,4})(/udp|/sctp)?", text):
        raise ValueError("it must be a published port such as 5432 or 53/udp, or 0 for one without a number")
    return text


LOCAL_PORT = ChoiceKind(
    name="local-port",
    scope="service",
    effect="port {} answers only on the nodes, at 127.0.0.1, unless it is granted",
    parse=_port,
    is_inherited=False,
)

KINDS = {
    kind.name: kind
    for kind in (
        # One on each line.
        KEEP,
        SCRATCH,
        PUBLIC_FILE,
        CLOSED_PORTS,
        LOCAL_PORT,
        OTHER_WRITERS,
        NODE_OFF,
        FAILOVER,
        ONE_FOLDER,
        OPTIONAL_SNAPSHOT,
        LABEL_ROUTES,
        NO_LABEL_ROUTES,
        SKIP_PROTECTION,
    )
}


def parse(text: str, *, needs_value: bool = True) -> tuple[ChoiceKind, str]:
    """Return the kind and the stored value of KIND[=VALUE]. Raises ValueError."""
    name, separator, value = text.partition("=")
    if len(text) > MAX_VALUE_LENGTH or not text.isprintable():
        raise ValueError(f"invalid choice: use at most {MAX_VALUE_LENGTH} printable characters")
    if (kind := KINDS.get(name)) is None:
        raise ValueError(f"unknown choice {name!r}: use one of {', '.join(sorted(KINDS))}")
    if kind.parse is None and separator:
        raise ValueError(f"invalid choice {text!r}: {name} takes no value")
    if kind.parse is None or not (separator or needs_value):
        return kind, ""
    if not value:
        raise ValueError(f"invalid choice {text!r}: write {name}=VALUE")
    try:
        return kind, kind.parse(value)
    except ValueError as error:
        raise ValueError(f"invalid choice {text!r}: {error}") from None
