"""TCP liveness probes in virtual time, with many nodes unresponsive at once."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.tcp_probes import TcpProber
from swarmpy.model.commands import ObserveHostAlive, Result
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.nodes.liveness import down_deadline
from tests.manager.unresponsive_nodes import in_virtual_time, stop_jobs
from tests.plan.harness import SECOND, START, PlanHarness, make_node

ALIVE = "192.0.2.2"


class ProbeTransport:
    """A transport on which one address answers after `delay` seconds."""

    def __init__(self, delay: float) -> None:
        self.delay, self.open, self.most = delay, 0, 0

    async def tcp_probe(self, host: str, port: int, *, timeout: float) -> bool:
        answers = host == ALIVE and self.delay < timeout
        self.open += 1
        self.most = max(self.most, self.open)
        await asyncio.sleep(self.delay if answers else timeout)
        self.open -= 1
        return answers


@pytest.mark.parametrize(("dead", "slow", "delay"), [(10, 1, 1.1), (5000, 1, 0.5), (0, 5000, 0.2)])
def test_dead_nodes_do_not_delay_probes_of_slow_nodes(dead: int, slow: int, delay: float) -> None:
    silent = [make_node(f"n{n:05}", state=NodeState.DISCONNECTED) for n in range(dead + slow)]
    living = [replace(item, status=replace(item.status, address=ALIVE)) for item in silent[dead:]]
    state = PlanHarness(*silent[:dead], *living).state
    context, answered = ProbeTransport(delay), set()

    async def work() -> None:
        clock = asyncio.get_running_loop().time
        started = clock()

        async def submit(command: ObserveHostAlive) -> Result:
            if command.answered:
                answered.add(command.node)
            return Result(id=command.node)

        machines = TcpProber(
            context, submit, lambda: state, lambda: START + int((clock() - started) * SECOND)
        )
        watching = asyncio.create_task(machines.run(lambda: 0.5))
        await asyncio.sleep((down_deadline(state, living[0]) - START) / SECOND)
        await stop_jobs([watching])

    in_virtual_time(work)
    assert answered == {item.id for item in living}
    assert context.most <= 4096
