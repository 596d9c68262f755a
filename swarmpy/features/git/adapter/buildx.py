"""Runs buildx for one build, with no configuration, credentials or environment of the host."""

import asyncio
import codecs
import json
import os
import shutil
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from swarmpy import syscalls
from swarmpy.adapters.linux import children
from swarmpy.features.git.port import Output
from swarmpy.model.streams.builds import RESERVED_ARGUMENTS, Recipe

_PLUGIN_PREFIXES = ("/usr/local/lib", "/usr/local/libexec", "/usr/lib", "/usr/libexec")
_KEPT_OUTPUT = 1 << 16


def find() -> str | None:
    """Return the path of the plugin that the docker CLI would run."""
    config = os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker")
    directories = [config, *(f"{prefix}/docker" for prefix in _PLUGIN_PREFIXES)]
    return shutil.which("docker-buildx", path=":".join(f"{one}/cli-plugins" for one in directories))


def source_policy(images: Sequence[str]) -> str:
    """Return the policy that lets a build read only its own files and `images`. The last match counts."""
    allowed = ["local://context", "local://dockerfile"]
    for image in images:
        allowed += [f"docker-image://{image}", f"docker-image://{image}@*"]
    rules = [("DENY", "*"), *(("ALLOW", source) for source in allowed)]
    return json.dumps(
        {"rules": [{"action": action, "selector": {"identifier": source}} for action, source in rules]}
    )


def recipe_flags(recipe: Recipe) -> list[str]:
    """Return the flags for a recipe's settings."""
    arguments = {
        key: value for key, value in recipe.arguments.items() if not key.startswith(RESERVED_ARGUMENTS)
    }
    arguments["BUILDKIT_CACHE_MOUNT_NS"] = recipe.cache
    flags = [f"--build-arg={key}={value}" for key, value in arguments.items()]
    flags += [f"--label={key}={value}" for key, value in recipe.labels.items()]
    flags += [f"--add-host={host}" for host in recipe.extra_hosts]
    if recipe.offline:
        flags.append("--network=none")
    if recipe.no_cache:
        flags.append("--no-cache")
    if recipe.shm_size:
        flags.append(f"--shm-size={recipe.shm_size}")
    return flags


@dataclass(frozen=True, slots=True)
class Buildx:
    """The program, the Engine's address, and a private directory that has the build's `context`."""

    program: str
    engine_url: str
    directory: Path

    @property
    def context(self) -> Path:
        """The directory of the context."""
        return self.directory / "context"

    async def build(
        self, recipe: Recipe, dockerfile: str, allowed: Sequence[str], flags: Sequence[str], output: Output
    ) -> str:
        """Build from the `allowed` images. Return why that failed, or "". Raises OSError and ValueError."""
        own = self.directory / "dockerfile"
        own.mkdir(exist_ok=True)
        (own / "Dockerfile").write_bytes(dockerfile.encode())
        (self.directory / "policy.json").write_text(source_policy(allowed))
        # The Engine stops a build whose client has gone, so the client ends with the daemon.
        command = [*children.ends_with_daemon("KILL"), self.program, "build"]
        command += ["--progress=plain", f"--file={own}/Dockerfile", *flags, *recipe_flags(recipe)]
        with ExitStack() as files:
            descriptors = []
            for name, value in recipe.secrets.items():
                file = files.enter_context(os.fdopen(syscalls.memfd_create("secret"), "wb", buffering=0))
                file.write(value)
                descriptors.append(file.fileno())
                command.append(f"--secret=id={name},src=/proc/self/fd/{file.fileno()}")
            process = await children.start(
                children.BULK,
                *command,
                str(self.context),
                cwd=own,
                env=self._environment(),
                pass_fds=descriptors,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
            )
        try:
            return await _follow(process, output)
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()

    def _environment(self) -> dict[str, str]:
        return {
            "PATH": "/nonexistent",
            "HOME": str(self.directory),
            "DOCKER_HOST": self.engine_url,
            "EXPERIMENTAL_BUILDKIT_SOURCE_POLICY": f"{self.directory}/policy.json",
            "BUILDX_GIT_INFO": "false",  # it would run git, as root, among the commit's files
            "BUILDX_NO_DEFAULT_ATTESTATIONS": "1",
        }


async def _follow(process: asyncio.subprocess.Process, output: Output) -> str:
    """Pass on the output. The last line of a failure has its reason."""
    assert process.stdout is not None
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    end = ""
    while data := await process.stdout.read(_KEPT_OUTPUT // 2):
        text = decoder.decode(data)
        end = (end + text)[-_KEPT_OUTPUT:]
        await output(text)
    if await process.wait() == 0:
        return ""
    reason = end.strip().rpartition("\n")[2]
    for prefix in ("ERROR: ", "failed to build: ", "failed to solve: "):
        reason = reason.removeprefix(prefix)
    return reason or f"buildx exited with {process.returncode}"
