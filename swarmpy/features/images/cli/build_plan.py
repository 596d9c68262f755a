"""Turns a stack's `build` sections into the builds to run: base images first, and one for each platform.

An Engine with the classic image store keeps one platform under a name. So each platform is built under a
name of its own, whatever the store, and the push puts them together.
"""

import hashlib
import re
from collections.abc import Sequence
from dataclasses import replace
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

from swarmpy.cli.commands.service.image_registry import with_default_tag
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose.build import IMAGE_CONTEXT, Build
from swarmpy.model.text import decode_text

PLATFORM_REPOSITORY = "swarmpy.invalid/built"
_BASE = re.compile(r"(?im)^[ \t]*(?:FROM(?:\s+--\S+)*\s+|COPY\s+(?:--\S+\s+)*--from=)(\S+)")
_STAGE = re.compile(r"(?im)^[ \t]*FROM\s.*\sAS\s+(\S+)")


def read_dockerfile(build: Build) -> str:
    """Return the text of the Dockerfile, or "" if it is in a remote context. Raises OSError or TextError."""
    if build.dockerfile_inline or build.is_remote:
        return build.dockerfile_inline
    return decode_text(Path(build.dockerfile).read_bytes(), build.dockerfile).replace("\r\n", "\n")


def sources(build: Build) -> dict[str, str]:
    """Return the name in the Engine of each platform's image, or nothing if the build has just one."""
    key = hashlib.sha256(with_default_tag(build.image).encode()).hexdigest()[:16]
    names = {one: f"{PLATFORM_REPOSITORY}:{key}-{one.replace('/', '-')}" for one in build.platforms}
    return names if len(names) > 1 else {}


def plan(builds: Sequence[Build], native: str) -> list[Build]:
    """Return the builds to run, in order. `native` is the Engine's platform. Raises CommandError."""
    by_name = {with_default_tag(name): build for build in builds for name in (*build.tags, build.image)}
    bases = {
        build.image: {
            key: base
            for key, name in _references(build).items()
            if (base := by_name.get(with_default_tag(name), build)) is not build
        }
        for build in builds
    }
    graph = {image: [base.image for base in used.values()] for image, used in bases.items()}
    try:
        ordered = [by_name[with_default_tag(image)] for image in TopologicalSorter(graph).static_order()]
    except CycleError as error:
        cycle = error.args[1]
        raise CommandError(
            f"{by_name[with_default_tag(cycle[0])].where}: the images {' -> '.join(cycle)} are built from "
            "each other; break the cycle"
        ) from None
    return [step for build in ordered for step in _per_platform(build, bases[build.image], native)]


def _references(build: Build) -> dict[str, str]:
    """Return the images that a build starts or copies from, by their names in its Dockerfile."""
    try:
        text = read_dockerfile(build)
    except OSError:  # the build reports it
        text = ""
    hidden = {*_STAGE.findall(text), *build.additional_contexts}
    return {name: name for name in _BASE.findall(text) if name not in hidden} | {
        key: value.removeprefix(IMAGE_CONTEXT)
        for key, value in build.additional_contexts.items()
        if value.startswith(IMAGE_CONTEXT)
    }


def _per_platform(build: Build, bases: dict[str, Build], native: str) -> list[Build]:
    """Split a build into one for each of its platforms.

    The build's own names go to the Engine's platform if that is built, and else to the first.
    """
    if not (names := sources(build)):
        return [build]
    named = native if native in names else build.platforms[0]
    return [
        replace(
            build,
            image=name,
            name=build.image,
            platforms=(platform,),
            tags=(build.image, *build.tags) if platform == named else (),
            additional_contexts=build.additional_contexts
            | {
                key: IMAGE_CONTEXT + source
                for key, base in bases.items()
                if (source := sources(base).get(platform))
            },
        )
        for platform, name in names.items()
    ]
