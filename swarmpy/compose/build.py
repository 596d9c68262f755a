"""A service's `build` section: its schema, and its conversion to what `stack deploy --build` runs."""

import os
import re
from dataclasses import dataclass, field, replace
from typing import Any

from swarmpy.compose import shortforms
from swarmpy.compose.context import Context
from swarmpy.compose.document import Node
from swarmpy.compose.errors import ComposeError, quote
from swarmpy.compose.keys import record
from swarmpy.compose.readers import (
    Section,
    boolean,
    integer,
    named,
    pairs,
    sequence,
    shorthand,
    size,
    string,
)
from swarmpy.compose.scope import Scope
from swarmpy.model import platforms

IMAGE_CONTEXT = "docker-image://"
"""The prefix of an additional context that is an image."""
_REMOTE = re.compile(r"[a-z][a-z0-9+.-]*://|git@|github\.com/")


@dataclass(frozen=True)
class Build:
    """How to build an image. Empty fields have Docker's defaults."""

    image: str
    context: str
    """An absolute path, or the URL of a Git repository or an archive."""
    dockerfile: str = ""
    """An absolute path, or a path in a remote context."""
    dockerfile_inline: str = ""
    args: dict[str, str] = field(default_factory=dict, repr=False)
    labels: dict[str, str] = field(default_factory=dict)
    target: str = ""
    network: str = ""
    platforms: tuple[str, ...] = ()
    no_cache: bool = False
    pull: bool = False
    shm_size: int = 0
    cache_from: tuple[str, ...] = ()
    cache_to: tuple[str, ...] = ()
    extra_hosts: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    ssh: tuple[str, ...] = ()
    entitlements: tuple[str, ...] = ()
    no_cache_filter: tuple[str, ...] = ()
    ulimits: dict[str, tuple[int, int]] = field(default_factory=dict)
    """By name, the soft and the hard limit."""
    additional_contexts: dict[str, str] = field(default_factory=dict)
    secrets: dict[str, tuple[str, str]] = field(default_factory=dict, repr=False)
    """By ID, ("file", its path) or ("value", the secret)."""
    where: str = field(default="", compare=False)
    name: str = field(default="", compare=False)
    """The name in the file, if `image` is a temporary one."""

    @property
    def title(self) -> str:
        """The build's name in messages."""
        return f"{self.name} for {self.platforms[0]}" if self.name else self.image

    @property
    def is_remote(self) -> bool:
        """Whether the Engine downloads the context."""
        return _REMOTE.match(self.context) is not None


def _location(text: str, context: Context) -> str:
    return text if _REMOTE.match(text) or text.startswith("service:") else context.path(text)


def _args(node: Node, path: str, context: Context) -> Section:
    """Read `build.args`.

    An argument without a value takes it from the environment, or else keeps the Dockerfile's default.
    """
    args: Section = pairs(None)(node, path, context)
    for key in [key for key, value in args.items() if value is None and context.interpolate]:
        args[key] = context.variables.get(key)
    return args


def _contexts(node: Node, path: str, context: Context) -> Section:
    contexts: Section = pairs()(node, path, context)
    contexts.update({name: _location(text, context) for name, text in contexts.items()})
    return contexts


def _ssh(node: Node, path: str, context: Context) -> Section:
    entries = node if isinstance(node.value, list | dict) else Node([node], node.where)
    keys: Section = pairs()(entries, path, context)
    keys.update({name: context.path(text) for name, text in keys.items() if text})
    return keys


def ulimit(node: Node, path: str, context: Context) -> Any:
    """Read an entry of `ulimits`: one number, or a soft and a hard limit."""
    if not isinstance(node.value, dict):
        node = Node({"soft": node, "hard": node}, node.where)
    return record("services.ulimits", dict.fromkeys(("soft", "hard"), integer(-1)), "soft", "hard")(
        node, path, context
    )


_secret = record("services.build.secrets", {"source": string, "target": string}, "source")
_long = record(
    "services.build",
    {
        "context": lambda node, path, context: _location(string(node, path, context), context),
        **dict.fromkeys(("dockerfile", "dockerfile_inline", "target", "network"), string),
        **dict.fromkeys(("cache_from", "cache_to", "entitlements", "platforms", "tags"), sequence(string)),
        "no_cache_filter": sequence(string, single=True),
        **dict.fromkeys(("no_cache", "pull"), boolean),
        "additional_contexts": _contexts,
        "args": _args,
        "extra_hosts": shortforms.extra_hosts,
        "labels": pairs(),
        "secrets": sequence(shorthand("source", _secret)),
        "shm_size": size,
        "ssh": _ssh,
        "ulimits": named(ulimit),
    },
)
section = shorthand("context", _long)
"""The reader of `build`."""


def set_default_context(service: Section, context: Context) -> None:
    """Give a merged service's build the project directory as its context, unless it has one."""
    if "build" in service and "context" not in service["build"]:
        service["build"] = service["build"].clone()
        service["build"]["context"] = context.directory


def image_name(name: str, service: Section, namespace: str) -> str:
    """Return the service's `image`, or else STACK-SERVICE as in Compose, made a valid repository name."""
    words = re.findall(r"[a-z0-9]+(?:[._][a-z0-9]+)*", f"{namespace}-{name}".lower())
    return str(service.get("image") or "-".join(words))


def convert(name: str, service: Section, scope: Scope) -> Build:
    """Return the build of a service that has one. Raises ComposeError if it cannot be run."""
    build: Section = service["build"]
    image = image_name(name, service, scope.namespace)
    if "@" in image:
        raise ComposeError(service.at("image"), "an image that is built cannot have a digest; remove it")
    if build.get("dockerfile") and build.get("dockerfile_inline"):
        raise ComposeError(build.at("dockerfile_inline"), "`dockerfile` is set too; keep one of them")
    plain = ("dockerfile", "dockerfile_inline", "target", "network", "no_cache", "pull", "shm_size")
    fields: dict[str, Any] = {key: build[key] for key in plain if key in build}
    lists = ("cache_from", "cache_to", "entitlements", "extra_hosts", "no_cache_filter", "tags")
    fields |= {key: tuple(build.get(key, ())) for key in lists}
    result = Build(
        image=image,
        context=build["context"],
        args={key: value for key, value in build.get("args", {}).items() if value is not None},
        labels=dict(build.get("labels", {})),
        platforms=_platforms(build),
        ulimits={key: (limit["soft"], limit["hard"]) for key, limit in build.get("ulimits", {}).items()},
        ssh=tuple(f"{key}={path}" if path else key for key, path in build.get("ssh", {}).items()),
        additional_contexts={
            key: _named_context(text, build.at("additional_contexts"), scope)
            for key, text in build.get("additional_contexts", {}).items()
        },
        secrets={
            item.get("target") or item["source"]: _source(item, scope) for item in build.get("secrets", ())
        },
        where=service.at("build"),
        **fields,
    )
    return result if result.is_remote else _with_local_files(result, build)


def _platforms(build: Section) -> tuple[str, ...]:
    try:
        return tuple(dict.fromkeys(map(platforms.parse, build.get("platforms", ()))))
    except ValueError as error:
        raise ComposeError(build.at("platforms"), str(error)) from None


def _named_context(text: str, where: str, scope: Scope) -> str:
    """Replace `service:NAME` with the image that is built for that service."""
    if not text.startswith("service:"):
        return text
    name = text.removeprefix("service:")
    if "build" not in (service := scope.model["services"].get(name, {})):
        raise ComposeError(
            where, f"there is no service {quote(name)} with a `build`; add it, or select its profile"
        )
    return IMAGE_CONTEXT + image_name(name, service, scope.namespace)


def _with_local_files(result: Build, build: Section) -> Build:
    if not os.path.isdir(result.context):
        raise ComposeError(
            build.at("context"), f"the build context {result.context} is not a directory; check the path"
        )
    if result.dockerfile_inline:
        return result
    names = [result.dockerfile] if result.dockerfile else ["Dockerfile", "dockerfile"]
    paths = [os.path.normpath(os.path.join(result.context, name)) for name in names]
    if (found := next(filter(os.path.isfile, paths), None)) is None:
        raise ComposeError(
            build.at("dockerfile"), f"{paths[0]} is not a file; `dockerfile` is relative to the build context"
        )
    return replace(result, dockerfile=found)


def _source(reference: Section, scope: Scope) -> tuple[str, str]:
    definition = scope.definition("secrets", reference["source"], reference.where)
    if "file" in definition:
        return "file", definition["file"]
    if (variable := definition.get("environment")) is None or variable.value is None:
        raise ComposeError(
            reference.where,
            f"build secret {quote(reference['source'])} has no value; set its `file` or `environment`",
        )
    return "value", variable.value


def builds(model: Section, namespace: str) -> list[Build]:
    """Return the builds of a stack in the order of its services, one for each image. Raises ComposeError."""
    scope = Scope(model, namespace)
    found = dict[str, Build]()
    for name, service in model["services"].items():
        if "build" in service:
            build = convert(name, service, scope)
            first = found.setdefault(build.image.removesuffix(":latest"), build)
            if replace(build, image=first.image) != first:
                raise ComposeError(
                    build.where,
                    f"image {quote(build.image)} is built differently at {first.where}; rename one",
                )
    return list(found.values())
