"""A slot that has started with a new volume of its image still returns to its snapshots."""

import asyncio
import re

from tests.features.clones.scripted import run

UNDO = re.compile(r"swarmpy stack rollback --data --at \w+ shop.*")


def stack(version):
    deploy = {"replicas": 2, "update_config": {"order": "start-first"}}
    db = {"image": f"store:1.{version}", "volumes": ["data:/data"]}
    db["deploy"] = {"placement": {"constraints": ["node.role==manager"]}}
    services = {"db": db, "mailers": {"image": f"spooler:{version}", "deploy": deploy}}
    return {"services": services, "volumes": {"data": None}}


def mounts(cluster):
    running = (*cluster.containers("shop", "db"), *cluster.containers("shop", "mailers"))
    return [(machine.volumes.content, one.mounts[0]["Source"]) for machine, one in running]


async def write(cluster, text):
    for content, name in mounts(cluster):
        content[name] = text
    await cluster.until(lambda: sum(bool(one.users) for one in cluster.state.volumes) == 3)
    await asyncio.sleep(40)


async def follow(cluster, output):
    """Run the undo that a command has printed, and return its output and what the tasks then have."""
    output = await cluster.cli(UNDO.search(output)[0])
    return output, [content[name] for content, name in mounts(cluster)]


def test_a_release_that_gave_the_slots_new_volumes_is_undone_and_redone():
    async def script(cluster):
        await cluster.deploy("shop", stack(1))
        await write(cluster, b"old")
        output = await cluster.deploy("shop", stack(2))
        await write(cluster, b"new")
        output, found = await follow(cluster, output)
        assert found == [b"old"] * 3
        await cluster.deploy("shop", stack(3))
        await write(cluster, b"newer")
        assert f"{UNDO.search(output)[0]}\n" in await cluster.cli("status shop")
        _, found = await follow(cluster, output)
        assert found == [b"new"] * 3

    run(script)
