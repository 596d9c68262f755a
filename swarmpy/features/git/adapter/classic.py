"""`ClassicBuilder`: builds with the Engine's classic builder, which limits the CPU and memory of each step.

It has no entitlements, SSH agents, cache mounts or frontends that a Dockerfile could ask for.
"""

import json
import re
import secrets
import tarfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from urllib.parse import urlencode

from msgspec.structs import replace

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.decoding import parse_json_line, split_lines
from swarmpy.features.git.adapter.cgroup import CPU_PERIOD, CPU_SHARES, cpu_quota
from swarmpy.features.git.plan.classic import with_owned_workdirs
from swarmpy.features.git.port import Output, RecordBuild, out_of_memory
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.streams.builds import Recipe
from swarmpy.ports import EngineError

_MAX_STEPS = 1000
_STEP_IMAGE = re.compile(r"^ ---> ([0-9a-f]{12})$", re.MULTILINE)
_STEP_CONTAINER = re.compile(r"^ ---> Running in ([0-9a-f]{12})$", re.MULTILINE)


def _member(name: str, text: str) -> bytes:
    data = text.encode()
    info = tarfile.TarInfo(name)
    info.size = len(data)
    return info.tobuf() + data + bytes(-len(data) % tarfile.BLOCKSIZE)


def _query(recipe: Recipe, dockerfile: str) -> str:
    limits = recipe.limits
    parameters = {
        "version": 1,
        "dockerfile": dockerfile,
        "buildargs": json.dumps(recipe.arguments),
        "labels": json.dumps(recipe.labels),
        "extrahosts": recipe.extra_hosts,
        "networkmode": "none" if recipe.offline else "",
        "nocache": recipe.no_cache,
        "shmsize": recipe.shm_size,
        "memory": limits.memory,
        "memswap": limits.memory,
        "cpuperiod": CPU_PERIOD,
        "cpuquota": cpu_quota(limits),
        "cpushares": CPU_SHARES,
        "rm": True,
        "forcerm": True,
    }
    return urlencode({key: value for key, value in parameters.items() if value}, doseq=True)


class ClassicBuilder:
    """The classic builder of the local Engine."""

    def __init__(self, client: DockerClient, record: RecordBuild) -> None:
        self._client = client
        self._record = record

    async def build(
        self,
        recipe: Recipe,
        bases: Sequence[str],
        users: Sequence[str],
        context: AsyncIterator[bytes],
        output: Output,
    ) -> str:
        """Build from the images with the IDs `bases`, which run as `users`. Return the image's ID."""
        body = "\n".join(with_owned_workdirs(recipe.body.split("\n"), users))
        name = f".swarmpy-{secrets.token_hex(16)}"  # no file of the context can replace it
        steps: list[str] = []
        last_container: list[str] = []

        async def archive() -> AsyncIterator[bytes]:
            yield _member(name, replace(recipe, body=body).dockerfile(bases))
            yield _member(".dockerignore", f"{name}\n.dockerignore\n")
            async for data in context:
                yield data

        async def observe(text: str) -> None:
            steps.extend(_STEP_IMAGE.findall(text)[: _MAX_STEPS - len(steps)])
            last_container[:] = _STEP_CONTAINER.findall(text)[-1:] or last_container
            await output(text)

        started = time.monotonic()
        try:
            return await self._run(_query(recipe, name), archive(), observe)
        except FailedPrecondition:
            if last_container and await self._ran_out_of_memory(*last_container):
                raise out_of_memory(recipe.limits) from None
            raise
        finally:
            with suppress(EngineError):
                await self._record(time.monotonic() - started, (), steps)

    async def _run(self, query: str, archive: AsyncIterator[bytes], output: Output) -> str:
        image = ""
        headers = {"Content-Type": "application/x-tar"}
        async with self._client.stream("POST", f"/build?{query}", headers=headers, upload=archive) as reply:
            async for line in split_lines(reply.content.iter_any()):
                message = parse_json_line(line) if line.strip() else {}
                if detail := message.get("errorDetail") or message.get("error"):
                    raise FailedPrecondition(
                        str(detail.get("message") if isinstance(detail, dict) else detail)
                    )
                image = (message.get("aux") or {}).get("ID", image)
                if text := message.get("stream"):
                    await output(text)
        if not image:
            raise FailedPrecondition("the Engine ended the build without an image")
        return image

    async def _ran_out_of_memory(self, container: str) -> bool:
        """Return whether a build step's container ran out of memory.

        Only the Engine's events tell: the container is gone, and a shell may hide its child's signal.
        """
        filters = json.dumps({"container": [container], "event": ["oom"]})
        query = {"since": "1", "until": f"{time.time():.9f}", "filters": filters}
        async with self._client.stream("GET", "/events", query=query) as reply:
            return bool((await reply.read()).strip())
