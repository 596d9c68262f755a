"""Runs a lifecycle hook in a container, as an exec instance of the Engine."""

import asyncio
from pathlib import Path

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.decoding import multiplexed_frames
from swarmpy.model.labels.lifecycle_hooks import Hook
from swarmpy.ports import EngineError

MAX_OUTPUT_BYTES = 2048
POLL_INTERVAL = 0.2
ABANDONED = 126
"""The exit code that the Engine records for an exec instance once it can no longer deliver the instance's
output. The process keeps running, so this is not its real exit code.
"""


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
    is_new = found["ExitCode"] is None and not found["Running"]
    if is_new:
        async with client.stream("POST", f"/exec/{exec_id}/start", body={}) as response:
            async for frame in multiplexed_frames(response.content.iter_any(), False):
                output = (output + frame.data)[-MAX_OUTPUT_BYTES:]
        found = await client.request("GET", f"/exec/{exec_id}/json")
    while found["ExitCode"] is None:
        await asyncio.sleep(POLL_INTERVAL)
        found = await client.request("GET", f"/exec/{exec_id}/json")
    if found["ExitCode"] == ABANDONED and found["Pid"] and not is_new:
        while _runs_in(found["Pid"], found["ContainerID"]):  # noqa: ASYNC110  it is not our child
            await asyncio.sleep(POLL_INTERVAL)
        raise EngineError(f"the exit code of exec instance {exec_id} is lost", missing=True)
    return int(found["ExitCode"]), output.decode(errors="replace")


def _runs_in(pid: int, container_id: str) -> bool:
    try:
        return container_id in Path(f"/proc/{pid}/cgroup").read_text()
    except OSError:
        return False
