"""Runs a hook as an exec instance."""

import asyncio

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.decoding import multiplexed_frames
from swarmpy.model.labels.lifecycle_hooks import Hook

MAX_OUTPUT_BYTES = 2048
POLL_INTERVAL = 0.2


async def create(client: DockerClient, container_id: str, hook: Hook) -> str:
    """See `Engine.create_hook`."""
    body = {
        "Cmd": hook.command,
        "User": hook.user,
        "Privileged": hook.privileged,
        "WorkingDir": hook.working_dir,
        "Env": hook.environment,
        "AttachStdout": True,
        "AttachStderr": True,
    }
    return str((await client.request("POST", f"/containers/{container_id}/exec", body=body))["Id"])


async def run(client: DockerClient, exec_id: str) -> tuple[int, str]:
    """See `Engine.run_hook`."""
    output = b""
    found = await client.request("GET", f"/exec/{exec_id}/json")
    if found["ExitCode"] is None and not found["Running"]:
        async with client.stream("POST", f"/exec/{exec_id}/start", body={}) as response:
            async for frame in multiplexed_frames(response.content.iter_any(), False):
                output = (output + frame.data)[-MAX_OUTPUT_BYTES:]
    while (code := (await client.request("GET", f"/exec/{exec_id}/json"))["ExitCode"]) is None:  # noqa: ASYNC110  the Engine has no wait
        await asyncio.sleep(POLL_INTERVAL)
    return int(code), output.decode(errors="replace")
