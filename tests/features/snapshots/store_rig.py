"""A manager and nodes that store the built-in repository, connected in memory."""

import asyncio
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

from msgspec.structs import replace

from swarmpy.features.snapshots.agent.holder import Holder
from swarmpy.features.snapshots.leader.keeper import StoreKeeper
from swarmpy.features.snapshots.plan import admission, placement
from swarmpy.features.snapshots.streams.store import NodeStore
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.specs import SECOND
from swarmpy.plan.cluster.defaults import with_built_in_repository
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.sim.fakes.snapshots.files import SimFiles
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState
from tests.features.snapshots.gateway_rig import End
from tests.plan.harness import make_cluster, make_node

ADMIT = {declaration.command: declaration.admit for declaration in admission.COMMANDS}


class Rig:
    """It is also the manager's `Control`, and the leader's context. Nodes named m... are managers."""

    def __init__(self, *names, files=lambda _name: SimFiles()):
        self.time = 1000 * SECOND
        self.state = ClusterState()
        self.make_files, self.files, self.holders = files, {}, {}
        self.change(
            Put(
                with_built_in_repository(
                    self.time, replace(make_cluster(), id="cluster", feature_level=FEATURE_LEVEL)
                )
            )
        )
        self.storage = self.state.cluster.built_in.repository
        self.store = NodeStore(lambda: self)
        self.join(*names)

    def now(self):
        return self.time

    def change(self, *changes):
        self.state = self.state.with_changes(changes, self.state.version + 1, self.time)

    def join(self, *names):
        for name in names:
            self.files[name] = self.make_files(name)
            self.holders[name] = Holder(self.files[name], "cluster", self)
            self.change(
                Put(replace(make_node(name), id=name, role=Role.MANAGER if name[0] == "m" else Role.WORKER))
            )

    def set_state(self, name, state):
        node = self.state.nodes[name]
        self.change(Put(replace(node, status=replace(node.status, state=state, since=self.time))))

    def remove(self, name):
        self.change(Delete("node", name))

    def wait(self, nanoseconds):
        self.time += nanoseconds
        self.change()

    def placed(self, directory):
        return set(placement.holders_of(self.state, directory))

    def having(self, directory):
        """Return the nodes whose disks have files of a volume's directory."""
        return {name for name, files in self.files.items() if any(directory in path for path in files.stored)}

    async def read_state(self):
        return self.state

    async def submit(self, command):
        changes, result = ADMIT[type(command)](self.time, self.state, command)
        self.change(*changes)
        return result

    def watch(self, _concerns):
        return SimpleNamespace()

    @asynccontextmanager
    async def open_stream(self, node, _kind, _params):
        if self.state.nodes[node.id].status.state is NodeState.DOWN:
            raise Unavailable(f"node {node.hostname} is down")
        up, down = asyncio.Queue(4), asyncio.Queue(4)
        serving = asyncio.create_task(self.holders[node.id].serve(End(down, up)))
        try:
            yield End(up, down)
        finally:
            serving.cancel()
            with suppress(asyncio.CancelledError):
                await serving

    async def tend(self):
        """Run one round of the leader's loop."""
        async with self.store.session() as session:
            return await StoreKeeper(self).tend(session)
