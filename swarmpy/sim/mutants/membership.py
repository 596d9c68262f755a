"""Planted bugs in membership, slots and restarts."""

import asyncio
from typing import Any

import msgspec

from swarmpy.agent.tasks.executor import TaskExecutor
from swarmpy.agent.tasks.worker import Worker
from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.manager.manager import Manager
from swarmpy.node import raft_member
from swarmpy.node.member import ClusterMember
from swarmpy.plan.agent.tasks import model as n
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.orchestrator import moves, promotion, reaper, restart, restart_policy
from swarmpy.sim.mutants.base import Patch, bug


@bug("seat-reused", "a manager reuses its Raft member ID after demotion and promotion", scenario="cluster",
     faults=("promote", "demote"))  # fmt: skip
def _member_id_reused() -> list[Patch]:
    return [(raft_member, "raft_member_id", lambda node_id, generation: node_id)]


@bug("revocation-skipped", "removed nodes are not revoked or notified and keep their sessions",
     scenario="cluster", faults=("remove-node",))  # fmt: skip
def _revocation_skipped() -> list[Patch]:
    send = Dispatcher._send_cluster

    async def mutated(self: Any, session: Any) -> bool:
        return session.node_id not in self._state().nodes or await send(self, session)

    return [
        (ClusterMember, "_on_state_change", lambda self, before, after: None),
        (Dispatcher, "_send_cluster", mutated),
    ]


@bug("demoted-unfenced", "a demoted manager's certificate still authorizes manager RPCs", scenario="cluster",
     max_seeds=160, faults=("crash-demoted", "demote-leader"))  # fmt: skip
def _demoted_unfenced() -> list[Patch]:
    return [(Manager, "_managers_only", lambda self, handler: self._leader_only(handler))]


@bug("drained-keeps", "tasks stay on a drained node", scenario="cluster")
def _drained_keeps() -> list[Patch]:
    return [(module, "is_usable", is_reachable) for module in (restart, moves)]


@bug("amnesia-starts-twice", "an agent ignores containers missing from its local state", scenario="cluster",
     faults=("amnesia",))  # fmt: skip
def _amnesia_starts_twice() -> list[Patch]:
    observe = Worker._poll_containers
    act = TaskExecutor.execute

    async def mutated(self: Any) -> None:
        await observe(self)
        if self._containers is not None:
            known_ids = {local.status.container_id for local in self.tasks.values()}
            started: set[str] = getattr(self._executor, "created_ids", set())
            self._containers = tuple(
                container for container in self._containers if container.id in known_ids | started
            )

    async def make(self: Any, action: Any) -> str:
        if not isinstance(action, n.Create):
            return await act(self, action)
        other = f"{action.name}.{asyncio.get_running_loop().time()}"
        key: str = await self._engine.create(other, action.config)
        self.created_ids = {*getattr(self, "created_ids", set()), key}
        return key

    return [(Worker, "_poll_containers", mutated), (TaskExecutor, "execute", make)]


@bug("history-unbounded", "terminated tasks are never deleted", scenario="cluster",
     faults=("container-dies", "container-removed"))  # fmt: skip
def _history_unbounded() -> list[Patch]:
    return [(reaper, "_excess_history", lambda slot, limit: [])]


@bug("delay-forgotten", "the restart delay is not stored in the replacement task", scenario="cluster",
     faults=("kill-leader", "container-dies"))  # fmt: skip
def _delay_forgotten() -> list[Patch]:
    replacement = restart._create_replacement

    def mutated(*args: Any) -> Any:
        put = replacement(*args)
        return msgspec.structs.replace(put, item=msgspec.structs.replace(put.item, not_before=0))

    return [(restart, "_create_replacement", mutated)]


@bug("attempts-uncounted", "the limit on restart attempts is ignored", scenario="cluster", faults=())
def _attempts_uncounted() -> list[Patch]:
    return [(item, "may_restart", lambda slot, task: True) for item in (restart_policy, restart)]


@bug("promotes-early", "a replacement starts while its predecessor is still stopping", scenario="cluster")
def _promotes_early() -> list[Patch]:
    return [(promotion, "stopping_tasks", lambda state, slot, task: [])]
