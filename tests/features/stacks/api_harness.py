"""Deploys releases of the stack `shop` through the API of an in-memory cluster."""

import base64

from msgspec.structs import replace

from swarmpy.model.commands import AdvanceRelease
from swarmpy.plan.releases import history
from swarmpy.state.changes import Put
from tests.cli.in_thread import run_in_thread

LABELS = {"com.docker.stack.namespace": "shop"}
PATH = "/swarmpy/v1/stacks/shop"


def upgrade(rig, *, in_use=True):
    state = rig.control.current
    nodes = [replace(node, description=replace(node.description, feature_level=2)) for node in state.nodes]
    rig.control.evolve([*map(Put, nodes), Put(replace(state.cluster, feature_level=2 if in_use else 1))])


async def finish(rig, steps=20):
    """Let time pass until the running release has ended."""
    control = rig.control
    for _ in range(steps):
        control.current = control.current.with_changes([], at=control.current.at + 10**10)
        control.settle()
        for release in history.running(control.current):
            await control.submit(AdvanceRelease(id=release.id))


async def deploy(rig, version, **fields):
    secret = {"SecretName": "key", "File": {"Name": "key", "UID": "0", "GID": "0"}}
    container = {"Image": f"app:{version}", "Secrets": [secret], "Env": [f"TOKEN=hidden-{version}"]}
    request = {
        "Services": [{"Name": "shop_web", "Labels": LABELS, "TaskTemplate": {"ContainerSpec": container}}],
        "Secrets": [
            {"Name": "key", "Labels": LABELS, "Data": base64.b64encode(b"canary%d" % version).decode()}
        ],
    }
    reply = await rig.call("POST", f"{PATH}/deploy", request | fields)
    await finish(rig)
    return reply


async def stack(rig, *words):
    result = await run_in_thread("-H", f"unix://{rig.socket}", "stack", *words)
    return result.code, result.out + result.err
