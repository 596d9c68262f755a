"""The agent's control of the proxy, and of the acknowledgements that depend on it."""

import asyncio

from msgspec.structs import replace

from swarmpy.model.routes import Certificates
from swarmpy.model.streams.traffic import AcmeToken, ProxyStatus
from swarmpy.sim.runtime.loop import SimLoop
from tests.features.routes.agent_rig import node, table

__all__ = ["node"]

EVENT_LOOP = SimLoop


async def test_the_proxy_runs_only_while_there_are_routes_and_is_restarted(node):
    node.routes.set_certificates(certificates := Certificates({"a.test": b"pem"}))
    await node.receive(1, replace(table(), routing=None))
    assert (node.routes.proxy, node.acks) == (None, [(1, ())])
    await node.receive(2, table("t1"))
    node.proxy.config = None
    await asyncio.sleep(1)
    assert ((await node.proxy.request("a.test")).task_id, node.proxy.certificates) == ("t1", certificates)
    await node.receive(3, replace(table(), routing=None))
    assert (node.proxy.is_running(), node.acks[-1]) == (False, (3, ()))


async def test_a_removed_task_is_reported_until_its_last_request_ends(node):
    await node.receive(1, table("t1"))
    request = asyncio.create_task(node.proxy.request("a.test", seconds=20))
    await asyncio.sleep(1)
    await node.receive(2, table("t2"))
    await asyncio.sleep(18)
    assert {ack for ack in node.acks if ack[0] == 2} == {(2, ("t1",))}
    await request
    await asyncio.sleep(1)
    assert node.acks[-1] == (2, ())


async def test_only_a_running_proxy_holds_back_an_acknowledgement(node):
    node.proxy.error = "not installed"
    await node.receive(1, table("t1"))
    assert (node.routes.problems, node.acks[-1]) == (("not installed",), (1, ()))
    node.proxy.error = ""
    for _ in range(60):
        await asyncio.sleep(1)
        if not node.routes.problems:
            break
    assert (node.routes.problems, node.proxy.is_running()) == ((), True)
    node.proxy.error = "no answer"
    await node.receive(2, table("t2"))
    assert node.acks[-1] == (1, ())


async def test_an_announced_token_is_in_the_proxy_when_the_node_answers(node):
    plain = table("t1")
    await node.receive(1, plain)
    assert node.proxy.config.acme_tokens is None, "a leader of the previous release announces none"
    await node.receive(2, replace(plain, routing=replace(plain.routing, announces_tokens=True)))
    assert await node.routes._serve_token(AcmeToken("abc")) == ProxyStatus()
    assert node.proxy.config.acme_tokens == {"abc"}
