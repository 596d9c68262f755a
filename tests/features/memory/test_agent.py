"""The guard in a whole agent, with a simulated Engine and the kernel's files in a directory."""

import asyncio

import pytest

from swarmpy.features.memory import agent
from swarmpy.features.memory.adapter import KernelMemory
from swarmpy.features.memory.feature import Memory
from swarmpy.features.memory.plan import growth
from swarmpy.model import status_text
from swarmpy.model.messages import ClusterUpdate
from swarmpy.ports import EngineUnavailableError
from tests.agent.rig import AgentRig, run_tasks
from tests.features.memory import kernel


class Node(AgentRig):
    def __init__(self, root):
        super().__init__()
        self.root = root
        kernel.set_node(root, 1000)
        self.parts = [self._guard]

    def _guard(self, context):
        self.context = context
        self.state = context.state
        return Memory(KernelMemory(self.root)).agent_part(context)

    async def start(self, *tasks, is_on=True):
        await run_tasks(self, *tasks or ["t1"])
        await self.leader.send(ClusterUpdate(node_role="worker", managers=(), memory_guard=is_on))
        await asyncio.sleep(1)

    async def leak(self, up_to=990) -> bool:
        """Let the task take nearly all memory, and return whether it was killed."""
        [container] = self.containers_of("t1")
        for size in range(0, up_to + 1, 10):
            kernel.set_node(self.root, 1000 - size)
            if kernel.set_cgroup(self.root, f"docker/{container.id}", anon=size).read_text():
                self.dockerd.exit_container(container, 137)
                return True
            await asyncio.sleep(1)
        return False


@pytest.mark.parametrize("has_engine", [True, False])
def test_a_build_is_ended_and_then_the_task_which_fails_with_the_reason(tmp_path, has_engine):
    node = Node(tmp_path)
    ended = []

    async def scenario():
        await node.start()
        node.state.builds.append(lambda _reason: ended.append(node.state.tasks["t1"].stop_reason))
        if not has_engine:
            node.before_call = lambda _name: EngineUnavailableError("down")
        assert await node.leak()
        assert status_text.guard_kill((await node.wait_for_state("t1", "failed")).err)
        assert ended == [""]

    node.run(scenario)


def test_with_the_setting_off_a_shortage_is_only_reported(tmp_path):
    node = Node(tmp_path)

    async def scenario():
        await node.start(is_on=False)
        node.state.builds.append(pytest.fail)
        assert not await node.leak()
        [condition] = node.agent.description.conditions
        assert [note.task_id for note in condition.tasks] == ["t1", "t1"]
        kernel.set_node(tmp_path, 1000)
        await node.wait_until(lambda: not node.agent.description.conditions)

    node.run(scenario)


def test_a_daemon_that_restarts_without_a_leader_still_guards(tmp_path):
    node = Node(tmp_path)

    async def scenario():
        await node.start()
        node.crash()
        node.leader.unresponsive = True
        await node.boot()
        assert await node.leak()

    node.run(scenario)


@pytest.mark.parametrize(("is_damaged", "victim"), [(False, "t1"), (True, "t2")])
def test_a_daemon_that_restarts_without_a_leader_still_knows_a_slow_leak(
    tmp_path, monkeypatch, is_damaged, victim
):
    monkeypatch.setattr(growth, "LEAK_TIME", 60)
    monkeypatch.setattr(agent, "SAVE_INTERVAL", 20)
    node = Node(tmp_path)

    def use(**sizes):
        """Set the tasks' use, and return the killed ones."""
        kernel.set_node(tmp_path, 1000 - sum(sizes.values()))
        groups = {key: f"docker/{node.containers_of(key)[0].id}" for key in sizes}
        return [key for key in sizes if kernel.set_cgroup(tmp_path, groups[key], anon=sizes[key]).read_text()]

    async def scenario():
        await node.start("t1", "t2")
        for size in range(10, 801, 10):
            use(t1=size, t2=0)
            await asyncio.sleep(2)
        if is_damaged:
            node.context.disk.replace(agent.HISTORY_FILE, b"damaged")
        node.crash()
        node.leader.unresponsive = True
        await node.boot()
        await asyncio.sleep(5)
        while not (killed := use(t1=800, t2=150)):
            await asyncio.sleep(0.05)
        assert killed == [victim]

    node.run(scenario)


def test_a_large_task_that_is_adopted_without_a_journal_has_not_grown(tmp_path):
    node = Node(tmp_path)

    async def scenario():
        kernel.set_node(tmp_path, 40)
        switch = kernel.set_cgroup(tmp_path, f"docker/{node.add_container('t1')}", anon=1500)
        await asyncio.sleep(3600)
        await node.start()
        await asyncio.sleep(30)
        assert switch.read_text() == ""

    node.run(scenario)


def test_a_task_is_spared_while_an_ended_build_frees_its_memory(tmp_path):
    node = Node(tmp_path)

    async def scenario():
        await node.start()
        node.state.builds.append(lambda _reason: None)
        assert not await node.leak(up_to=950)
        assert node.state.builds == []
        kernel.set_node(tmp_path, 300)
        await asyncio.sleep(10)
        assert node.leader.state("t1") == "running"

    node.run(scenario)
