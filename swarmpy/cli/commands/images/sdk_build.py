"""Builds with the Engine's classic builder through the Docker SDK, which is slow to import."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import IO, Any

import docker
from docker import credentials, utils
from urllib3.exceptions import HTTPError

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose.build import Build

ADDED_DOCKERFILE = ".swarmpy.Dockerfile"
"""The name of a Dockerfile that is not in the context. The SDK's random name would defeat the build cache."""


def pack_context(build: Build, dockerfile: str) -> tuple[IO[bytes], str]:
    """Return the context as a temporary tar file, without what `.dockerignore` lists, and the Dockerfile's
    name in it.
    """
    context, path = Path(build.context), Path(build.dockerfile)
    ignore = context / ".dockerignore"
    lines = ignore.read_text(encoding="utf-8-sig").splitlines() if ignore.is_file() else []
    patterns = [line.strip() for line in lines if line.strip() and not line.startswith("#")]
    inside = bool(build.dockerfile) and path.resolve().is_relative_to(context.resolve())
    name = str(path.resolve().relative_to(context.resolve())) if inside else ADDED_DOCKERFILE
    return utils.tar(build.context, exclude=patterns, dockerfile=(name, None if inside else dockerfile)), name


def run_sdk(host: str, build: Build, dockerfile: str) -> Generator[str, None, None]:
    """Build and tag an image, and yield the lines of output. Raises CommandError or OSError."""
    try:
        with closing(docker.APIClient(host, version="auto", timeout=None)) as engine, ExitStack() as files:
            source: dict[str, Any] = {"path": build.context, "dockerfile": build.dockerfile or None}
            if not build.is_remote:
                archive, name = pack_context(build, dockerfile)
                source = {"fileobj": files.enter_context(archive), "custom_context": True, "dockerfile": name}
            messages = engine.build(
                **source,
                tag=build.image,
                buildargs=dict(build.args),
                labels=build.labels,
                target=build.target,
                network_mode=build.network,
                platform=build.platform or None,
                nocache=build.no_cache,
                pull=build.pull,
                shmsize=build.shm_size,
                cache_from=list(build.cache_from),
                extra_hosts=list(build.extra_hosts) or None,
                rm=True,
                forcerm=True,
                decode=True,
            )
            yield from _lines(messages)
            for tag in build.tags:
                engine.tag(build.image, *utils.parse_repository_tag(tag))
    except docker.errors.APIError as error:
        raise CommandError(str(error.explanation or error)) from None
    except (docker.errors.DockerException, credentials.StoreError, TypeError) as error:
        raise CommandError(str(error)) from None
    except HTTPError as error:
        raise CommandError(f"lost the connection to the Engine: {error}") from None


def _lines(messages: Iterable[dict[str, Any]]) -> Iterator[str]:
    pending, built = "", False
    for message in messages:
        if error := message.get("errorDetail") or message.get("error"):
            yield from pending.splitlines()
            raise CommandError(str(error.get("message") if isinstance(error, dict) else error).strip())
        built |= "aux" in message
        if "status" in message and not message.get("progressDetail"):  # the steps of a pull
            pending += f"{message.get('id', '')} {message['status']}\n".lstrip()
        *lines, pending = (pending + message.get("stream", "")).split("\n")
        yield from filter(str.strip, (line.rstrip("\r").rpartition("\r")[2] for line in lines))
    if not built:
        raise CommandError("the Engine ended the build without an image")
