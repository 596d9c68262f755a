"""Short probes of the nodes, because the cluster's state shows a hung node only after its timeout."""

import asyncio
from collections.abc import Iterable, Mapping

from swarmpy.model.calls import Empty
from swarmpy.model.objects import Node
from swarmpy.model.streams import usage
from swarmpy.model.streams.traffic import PROXY_STATUS
from swarmpy.ports import ControlPlane, RemoteError, RpcTransport, TransportError
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH, ask_each

NODE_TIMEOUT = 2.0
"""Seconds for a node's answer. A busy or distant node must not look hung."""
MANAGER_TIMEOUT = 1.0
_NO_TASK = usage.UsageRequest(tasks=("",))
"""A node that is asked about an unknown task checks that its Engine answers."""


async def silent_nodes(control: ControlPlane, nodes: Iterable[Node]) -> dict[str, str]:
    """Return by node ID why its daemon or its Engine did not answer."""

    async def ask(node: Node) -> str:
        try:
            async with asyncio.timeout(NODE_TIMEOUT):
                return (await call_node(control.open_stream, node, usage.READ, _NO_TASK)).problem
        except TimeoutError:
            return f"its daemon or its Docker Engine did not answer within {NODE_TIMEOUT:g} s"

    return await ask_each(nodes, ask)


async def proxies(control: ControlPlane, nodes: Iterable[Node]) -> tuple[dict[str, str], dict[str, str]]:
    """Return by node ID the errors that proxies report, and why others did not report."""
    errors: dict[str, str] = {}

    async def ask(node: Node) -> str:
        try:
            async with asyncio.timeout(NODE_TIMEOUT):
                reply = await call_node(control.open_stream, node, PROXY_STATUS, Empty())
        except TimeoutError:
            return f"its proxy did not report within {NODE_TIMEOUT:g} s"
        if reply.problem:
            errors[node.id] = reply.problem[:MAX_ERROR_LENGTH]
        return ""

    return errors, await ask_each(nodes, ask)


async def absent_managers(transport: RpcTransport, addresses: Mapping[str, str]) -> dict[str, str]:
    """Call managers directly, which needs no leader. Return why some did not answer, by the same keys."""

    async def call(address: str) -> str | None:
        try:
            await transport.call(address, "node.probe", {}, timeout=MANAGER_TIMEOUT)
        except RemoteError as error:
            return error.message
        except TransportError:
            return None
        return ""

    async def ask(address: str) -> str:
        host, _, port = address.rpartition(":")
        refusal, is_up = await asyncio.gather(
            call(address), transport.tcp_probe(host.strip("[]"), int(port), timeout=MANAGER_TIMEOUT)
        )
        if refusal is not None:
            return refusal
        return "the machine answers, but its daemon does not" if is_up else f"no answer from {address}"

    reasons = await asyncio.gather(*map(ask, addresses.values()))
    return {key: reason for key, reason in zip(addresses, reasons, strict=True) if reason}
