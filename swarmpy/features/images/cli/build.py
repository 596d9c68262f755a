"""Builds images on an Engine: with BuildKit where buildx is installed, else the classic way."""

import os
import re
import shutil
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.compose.build import Build
from swarmpy.features.images.cli.build_plan import read_dockerfile
from swarmpy.features.images.cli.engine_socket import engine_socket
lazy from swarmpy.features.images.cli import classic_build

TAIL_LINES = 30
"""Lines of a quiet build's output that are shown if it fails."""
RECORD_TIMEOUT = 5.0
"""Seconds to wait for the daemon to record a build. It continues without the client."""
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
_STEP_IMAGE = re.compile(r"^ ---> ([0-9a-f]{12})$")
BUILDX_ADVICE = "install the docker CLI with its buildx plugin on this host"
EMULATION_HINT = (
    "RUN needs emulation for another architecture: install qemu-user-static where the Engine runs, or "
    "cross-compile in a stage with FROM --platform=$BUILDPLATFORM.\n"
)
_BUILDKIT_NETWORKS = ("", "default", "host", "none")
_OTHER_ENGINES = ("DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH", "BUILDKIT_HOST")


class NoEmulatorError(CommandError):
    """A build failed because this machine cannot run the programs of its platform."""


def buildkit_reason(build: Build, dockerfile: str, environ: Mapping[str, str]) -> str:
    """Return what needs BuildKit, or "" if the Engine's classic builder can run the build."""
    keys = [key for key in ("secrets", "ssh", "additional_contexts", "cache_to") if getattr(build, key)]
    if keys or any("=" in source for source in build.cache_from):
        return f"build.{keys[0] if keys else 'cache_from'}"
    if match := _BUILDKIT_SYNTAX.search(re.sub(r"\\[ \t]*\r?\n", " ", dockerfile)):
        return f"`{match[0].strip()}` in the Dockerfile"
    if build.dockerfile and not build.is_remote and Path(f"{build.dockerfile}.dockerignore").exists():
        return f"{build.dockerfile}.dockerignore"
    if build.is_remote and dockerfile:
        return "dockerfile_inline with a remote context"
    return "DOCKER_BUILDKIT=1" if environ.get("DOCKER_BUILDKIT", "").lower() in ("1", "true") else ""


def classic_reason(build: Build, environ: Mapping[str, str]) -> str:
    """Return what asks for the classic builder, or ""."""
    if environ.get("DOCKER_BUILDKIT", "").lower() in ("0", "false"):
        return "unset DOCKER_BUILDKIT"
    return "" if build.network in _BUILDKIT_NETWORKS else "remove build.network"


def has_buildx() -> bool:
    """Return whether this host has the docker CLI with a working buildx plugin."""
    try:
        return not subprocess.run(
            ["docker", "buildx", "version"], capture_output=True, check=False
        ).returncode
    except OSError:
        return False


def build_all(client: Client, builds: Sequence[Build], *, quiet: bool, record: bool = True) -> None:
    """Build and tag each image in turn. Each has at most one platform. `record` is false if `client` is a
    plain Engine, with no daemon to remove what the builds leave. Raises CommandError.
    """
    buildx = bool(builds) and has_buildx()
    for build in builds:
        if not quiet:
            warn(f"Building {build.title}")
        tail: deque[str] = deque(maxlen=TAIL_LINES)
        try:
            with closing(_run(client, build, buildx=buildx, record=record)) as lines:
                for line in lines:
                    tail.append(escape_control(_COLOR.sub("", line).expandtabs()))
                    if not quiet:
                        warn(tail[-1])
        except (CommandError, OSError, ValueError) as error:
            if quiet:
                for line in tail:
                    warn(line)
            failure = f"{build.where}: cannot build {build.title}: {error}"
            if any("exec format error" in line for line in tail):
                raise NoEmulatorError(f"{failure}\n{EMULATION_HINT}Nothing was changed.") from None
            raise CommandError(f"{failure}\nNothing was changed.") from None


@contextmanager
def _recorded(client: Client, build: Build, steps: list[str] | None) -> Iterator[None]:
    """Tell the daemon what the block's build has left, even a failed one, so that it may remove it."""
    started = time.monotonic()
    try:
        yield
    finally:
        body = {"seconds": time.monotonic() - started, "tags": [build.image, *build.tags], "steps": steps}
        with suppress(CommandError):  # if the daemon is gone, the build's leftovers stay
            Client(client.host, timeout=RECORD_TIMEOUT).call("POST", "/swarmpy/v1/system/builds", body)


def _run(client: Client, build: Build, *, buildx: bool, record: bool) -> Generator[str]:
    dockerfile = read_dockerfile(build)
    needed = buildkit_reason(build, dockerfile, os.environ)
    remedy = classic_reason(build, os.environ) if buildx else BUILDX_ADVICE
    if needed or not remedy:
        with _recorded(client, build, None) if record else nullcontext(), engine_socket(client) as host:
            yield from _run_cli(host, build, needed, buildx=buildx)
        return
    if differences := "; ".join(classic_build.differences(build, dockerfile)):
        warn(
            f"Warning: {build.where}: the classic builder's result can differ from Docker Compose's: "
            f"{escape_control(differences)}. To build with BuildKit, {remedy}."
        )
    steps: list[str] = []
    try:
        with (
            _recorded(client, build, steps) if record else nullcontext(),
            closing(classic_build.run_classic(client, build, dockerfile)) as lines,
        ):
            for line in lines:
                steps += _STEP_IMAGE.findall(line)
                yield line
    except CommandError as error:
        raise CommandError(
            f"{error}\nThe Engine's classic builder was used. Docker Compose uses BuildKit, which accepts "
            f"more Dockerfiles and may be the cure: {remedy}."
        ) from None


def cli_arguments(build: Build) -> tuple[list[str], dict[str, str]]:
    """Return the flags of `docker build`, and the environment variables that carry its secrets."""
    values = {key: value for key, (kind, value) in build.secrets.items() if kind == "value"}
    variables = {key: f"SWARMPY_BUILD_SECRET_{index}" for index, key in enumerate(values)}
    repeated = {
        "tag": (build.image, *build.tags),
        "target": (build.target,),
        "network": (build.network,),
        "platform": build.platforms,
        "allow": build.entitlements,
        "no-cache-filter": build.no_cache_filter,
        "ulimit": (f"{name}={soft}:{hard}" for name, (soft, hard) in build.ulimits.items()),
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


def _run_cli(host: str, build: Build, reason: str, *, buildx: bool) -> Generator[str]:
    needs = f"{reason} needs BuildKit, and so the docker CLI with its buildx plugin on this host"
    if (docker := shutil.which("docker")) is None:
        raise CommandError(f"{needs}: install them")
    flags, secrets = cli_arguments(build)
    environment = {key: value for key, value in os.environ.items() if key not in _OTHER_ENGINES}
    environment |= {"DOCKER_HOST": host, "DOCKER_BUILDKIT": "1", "BUILDX_BUILDER": "default", **secrets}
    environment["BUILDX_NO_DEFAULT_ATTESTATIONS"] = "1"  # they differ in every build, and are not pushed
    command = [docker, "buildx", "build"] if buildx else [docker, "build"]  # CLI 20.10 has BuildKit built in
    with tempfile.TemporaryDirectory(prefix="swarmpy-") as directory:
        if build.dockerfile_inline:
            Path(directory, "Dockerfile").write_text(build.dockerfile_inline, encoding="utf-8")
        if path := f"{directory}/Dockerfile" if build.dockerfile_inline else build.dockerfile:
            flags.append(f"--file={path}")
        with subprocess.Popen(
            [*command, "--progress=plain", *flags, "--", build.context],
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
