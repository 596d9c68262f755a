"""Calls the `Replicas` adapter in a node, for one copy that the daemon does not know: `drive.py CALL...`.

A call is the name of a method, or one of `join:LOCAL:PEER`, `rejoin:LOCAL:PEER`, `promote-alone` and `wait:FIELD`.
"""

import asyncio
import sys
from pathlib import Path

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.features.replication.adapter.replicas import DrbdReplicas
from swarmpy.model.drbd import Link

ID = VOLUME = "driven"
SIZE = 512 << 20
PORT = 14999


async def call(replicas: DrbdReplicas, name: str, *arguments: str) -> None:
    match name:
        case "join" | "rejoin":
            await replicas.create(ID, VOLUME, SIZE)
            await replicas.attach(ID)
            link = Link(local=arguments[0], peer=arguments[1], port=PORT, secret="secret")
            await replicas.connect(ID, link, discard=name == "rejoin")
        case "wait":
            while not getattr((await replicas.observe())[ID], arguments[0]):
                await replicas.changed()
        case "promote-alone":
            await replicas.promote(ID, alone=True)
        case "mount":
            await replicas.mount(ID, {})
        case _:
            await getattr(replicas, name)(ID)


async def main() -> None:
    client = DockerClient("unix:///run/docker.sock")
    replicas = DrbdReplicas(client, Path("/var/lib/driven"), name="driven")
    try:
        for word in sys.argv[1:]:
            await call(replicas, *word.split(":"))
    finally:
        await replicas.close()
        await client.close()


if __name__ == "__main__":
    asyncio.run(main())
