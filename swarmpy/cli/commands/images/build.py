"""Builds images on the daemon's Engine: with the docker CLI if they need BuildKit, otherwise with the SDK."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections import deque
from collections.abc import Generator, Iterable, Mapping
from contextlib import closing
from pathlib import Path

from swarmpy.cli.commands.images.engine_socket import engine_socket
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.compose.build import Build

TAIL_LINES = 30
"""Lines of a quiet build's output that are shown if it fails."""
_BUILDKIT_SYNTAX = re.compile(
    r"""(?imx)
    ^\#\s*syntax\s*=
    | ^\s*(?:RUN\s+--\w+
        | (?:COPY|ADD)\s+(?:--\S+\s+)*--(?!from=|chown=)\w+
        | (?:RUN|COPY|ADD)\s[^\n]*?(?<![<\w(])<<-?["']?[A-Z_]+)
    | (?-i:\b(?:TARGET|BUILD)(?:PLATFORM|OS|ARCH|VARIANT)\b)
    """
)
_COLOR = re.compile(r"\x1b\[[0-9;]*m")
_OTHER_ENGINES = ("DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH", "BUILDKIT_HOST")


def buildkit_reason(build: Build, dockerfile: str, environ: Mapping[str, str]) -> str:
    """Return what needs BuildKit, or "" if the Engine's classic builder can run the build."""
    keys = [key for key in ("secrets", "ssh", "additional_contexts", "cache_to") if getattr(build, key)]
    if keys or any("=" in source for source in build.cache_from):
        return f"build.{keys[0] if keys else 'cache_from'}"
    if match := _BUILDKIT_SYNTAX.search(re.sub(r"\\[ \t]*\r?\n", " ", dockerfile)):
        return f"`{match[0].strip()}` in the Dockerfile"
    if build.dockerfile and not build.is_remote and Path(f"{build.dockerfile}.dockerignore").exists():
        return f"{build.dockerfile}.dockerignore"
    return "DOCKER_BUILDKIT=1" if environ.get("DOCKER_BUILDKIT", "").lower() in ("1", "true") else ""


def build_all(client: Client, builds: Iterable[Build], *, quiet: bool) -> None:
    """Build and tag each image in turn. Raises CommandError at the first failure."""
    with engine_socket(client) as host:
        for build in builds:
            if not quiet:
                warn(f"Building {build.image}")
            tail: deque[str] = deque(maxlen=TAIL_LINES)
            try:
                with closing(_run(host, build)) as lines:
                    for line in lines:
                        (tail.append if quiet else warn)(escape_control(_COLOR.sub("", line).expandtabs()))
            except (CommandError, OSError, ValueError) as error:
                for line in tail:
                    warn(line)
                raise CommandError(
                    f"{build.where}: cannot build {build.image}: {error}\nNothing was changed."
                ) from None


def _run(host: str, build: Build) -> Generator[str, None, None]:
    dockerfile = build.dockerfile_inline
    if not dockerfile and not build.is_remote:
        dockerfile = Path(build.dockerfile).read_text(encoding="utf-8-sig", errors="replace")
    reason = buildkit_reason(build, dockerfile, os.environ)
    if reason or (build.is_remote and dockerfile):
        return _run_cli(host, build, reason or "dockerfile_inline with a remote context")
    from swarmpy.cli.commands.images.sdk_build import run_sdk

    return run_sdk(host, build, dockerfile)


def cli_arguments(build: Build) -> tuple[list[str], dict[str, str]]:
    """Return the flags of `docker build`, and the environment variables that carry its secrets."""
    values = {key: value for key, (kind, value) in build.secrets.items() if kind == "value"}
    variables = {key: f"SWARMPY_BUILD_SECRET_{index}" for index, key in enumerate(values)}
    repeated = {
        "tag": (build.image, *build.tags),
        "target": (build.target,),
        "network": (build.network,),
        "platform": (build.platform,),
        "shm-size": (str(build.shm_size or ""),),
        "cache-from": build.cache_from,
        "cache-to": build.cache_to,
        "add-host": build.extra_hosts,
        "ssh": build.ssh,
        "build-arg": map("=".join, build.args.items()),
        "label": map("=".join, build.labels.items()),
        "build-context": map("=".join, build.additional_contexts.items()),
        "secret": (
            _csv(f"id={key}", f"env={variables[key]}" if key in variables else f"src={source}")
            for key, (_, source) in build.secrets.items()
        ),
    }
    flags = [f"--{name}={value}" for name, items in repeated.items() for value in items if value]
    flags += (flag for flag, wanted in (("--no-cache", build.no_cache), ("--pull", build.pull)) if wanted)
    return flags, {variables[key]: value for key, value in values.items()}


def _csv(*fields: str) -> str:
    return ",".join(
        '"{}"'.format(item.replace('"', '""')) if {",", '"'} & set(item) else item for item in fields
    )


def _run_cli(host: str, build: Build, reason: str) -> Generator[str, None, None]:
    needs = f"{reason} needs BuildKit, and so the docker CLI with its buildx plugin on this host"
    if (docker := shutil.which("docker")) is None:
        raise CommandError(f"{needs}: install them")
    flags, secrets = cli_arguments(build)
    environment = {key: value for key, value in os.environ.items() if key not in _OTHER_ENGINES}
    environment |= {"DOCKER_HOST": host, "DOCKER_BUILDKIT": "1", "BUILDX_BUILDER": "default", **secrets}
    with tempfile.TemporaryDirectory(prefix="swarmpy-") as directory:
        if build.dockerfile_inline:
            Path(directory, "Dockerfile").write_text(build.dockerfile_inline, encoding="utf-8")
        if path := f"{directory}/Dockerfile" if build.dockerfile_inline else build.dockerfile:
            flags.append(f"--file={path}")
        with subprocess.Popen(
            [docker, "build", "--progress=plain", *flags, "--", build.context],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            errors="replace",
        ) as process:
            lacks_buildx = False
            try:
                for line in process.stdout or ():
                    lacks_buildx |= "buildx component is missing" in line
                    yield line.rstrip("\n")
            except BaseException:
                process.terminate()
                raise
    if process.returncode:
        raise CommandError(
            f"{needs}: install the plugin"
            if lacks_buildx
            else f"docker build exited with {process.returncode}"
        )
