"""Clients that send random commands to a simulated cluster and record their history."""

import asyncio
import json
import random
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from functools import lru_cache
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from swarmpy.model.commands import AnyCommand, CreateService, RemoveService, UpdateNode, UpdateService
from swarmpy.model.errors import Ambiguous, ClusterError
from swarmpy.model.ids import derive_id
from swarmpy.model.labels.compose import IN_PLACE_LABEL
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.linearizability import Op, StatesByIndex, check_effects
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.workloads.networks import (
    attach_networks,
    change_networks,
    randomize_listen_delay,
    randomize_target_ports,
)
from swarmpy.sim.workloads.updates import maybe_roll_back, maybe_use_failing_image, randomize_update_config

if TYPE_CHECKING:
    from swarmpy.sim.fakes.cluster_view import ClusterView
    from swarmpy.state.cluster_state import ClusterState

REQUEST_TIMEOUT = 15.0
"""Client request timeout, in virtual seconds."""
SECOND = 10**9


RESERVATION_RATE = 0.25
"""Fraction of services that reserve resources."""
RESERVATIONS = (("NanoCPUs", 10**9), ("NanoCPUs", 5 * 10**9 // 2), ("MemoryBytes", 3 << 30))
"""Sized for nodes with 4 CPUs and 8 GiB."""
IN_PLACE_RATE, LOCKING_RATE = 0.5, 0.25
"""Fraction of services that restart in place, and of their plain servers that cannot."""
MAX_RESTART_ATTEMPTS = 2
"""Restart limit of a service that always crashes."""


def service_spec(
    name: str, *, replicas: int | None, image: str, mark: str, constraints: tuple[str, ...] = ()
) -> str:
    """Return a small service spec. `replicas=None` makes it global, and `mark` makes it unique.

    A crashing image gets a limit on restart attempts.
    """
    policy: dict[str, Any] = {"Condition": "any", "Delay": SECOND // 5}
    if image.startswith("crash"):
        policy["MaxAttempts"] = MAX_RESTART_ATTEMPTS
    mode: dict[str, Any] = {"Global": {}} if replicas is None else {"Replicated": {"Replicas": replicas}}
    return json.dumps(
        {
            "Name": name,
            "Labels": {"mark": mark},
            "Mode": mode,
            "TaskTemplate": {
                "ContainerSpec": {"Image": image, "StopGracePeriod": SECOND},
                "RestartPolicy": policy,
                "Placement": {"Constraints": list(constraints)},
            },
            "UpdateConfig": {
                "Parallelism": 1,
                "Order": "stop-first",
                "Monitor": SECOND // 2,
                "FailureAction": "continue",
            },
        }
    )


@lru_cache(maxsize=256)
def mark_of(spec: str | None) -> str | None:
    """Return the label that uniquely identifies `spec`, or None if `spec` is None."""
    return str(json.loads(spec)["Labels"]["mark"]) if spec is not None else None


class Workload:
    """Concurrent clients, each sending one request at a time to a random manager."""

    def __init__(self, cluster: ClusterView, count: int, *, networks: bool = False) -> None:
        self.networks = networks
        """Whether clients use overlay networks."""
        self.cluster = cluster
        self.count = count
        self.history: list[Op] = []
        self.extensions: list[Callable[[dict[str, Any]], None]] = []
        """Functions that may add to the spec of a new service."""
        self._service_count = 0

    def clients(self, until: float) -> Iterator[Coroutine[Any, Any, None]]:
        """Yield one coroutine per client, each running until virtual time `until`."""
        for number in range(self.count):
            yield self._client(number, until)

    async def _client(self, number: int, until: float) -> None:
        sim = self.cluster.sim
        rng = sim.make_rng(f"client {number}")
        count = 0
        while sim.loop.now < until:
            count += 1
            machines = [machine for machine in sim.running if self.cluster.control(machine) is not None]
            if machines:
                await self._request(
                    rng.choice(machines), Op(number, "read", "", sim.loop.now), f"{number}.{count}", rng
                )
            await asyncio.sleep(rng.uniform(0.05, 1.0))

    async def _request(self, machine: SimMachine, op: Op, mark: str, rng: random.Random) -> None:
        sim = self.cluster.sim
        control = self.cluster.control(machine)
        assert control is not None
        task = sim.loop.spawn(machine.process, self._run_operation(control, op, mark, rng))
        await asyncio.wait({task}, timeout=REQUEST_TIMEOUT)
        if task.done() and task.exception() is not None:
            sim.report_crash(machine.name, task.exception() or RuntimeError())
        op.ended_at = sim.loop.now if op.ok else op.ended_at
        if op.key:
            self.history.append(op)
            outcome = "?"
            if op.ok is not None:
                outcome = "ok" if op.ok else "no"
            sim.trace.emit(
                f"client{op.client}", f"{op.kind} {op.key[:6]} on {machine.name}: {outcome} @{op.index}"
            )

    async def _run_operation(self, control: ControlPlane, op: Op, mark: str, rng: random.Random) -> None:
        try:
            state = await control.read_state()
            services = [item for item in state.services if "mark" in item.view.labels]  # not a feature's
            op.read_index = state.version
            self._record_read(op, state, services)
            command: AnyCommand | None = None
            kinds = ("read", "create", "update", "update", "scale", "remove", "node")
            action = rng.choice((*kinds, "create", "network", "rewire") if self.networks else kinds)
            if action == "create" and len(services) < 4:
                command = self._create_service(op, state, mark, rng)
            elif action in ("update", "scale", "remove", "rewire") and services:
                command = self._change_service(op, state, rng.choice(services), action, mark, rng)
            elif action == "network":
                command = change_networks(state, mark, rng)
            elif action == "node" and len(state.nodes):
                command = self._update_node(list(state.nodes), rng)
            else:
                if services:
                    service = rng.choice(services)
                    op.key, op.value, op.index, op.ok = service.id, service.spec, state.version, True
                return
            if command is None:
                return
            result = await control.submit(command)
        except Ambiguous:
            return
        except ClusterError as error:
            if op.kind != "read":
                op.ok = False
            self.cluster.sim.trace.emit(f"client{op.client}", f"rejected: {error}")
            return
        op.index = result.index
        op.ok = True

    def _record_read(self, op: Op, state: Any, services: list[Any]) -> None:
        """Add the read that precedes every request to the history."""
        now = self.cluster.sim.loop.now
        for service in services[:1]:
            read = Op(op.client, "read", service.id, op.started_at, now, value=service.spec, ok=True)
            read.index = state.version
            self.history.append(read)

    def check_writes(self, states: StatesByIndex) -> str | None:
        """Run `check_effects` on the services that this workload created.

        Specs are compared by their marks, because defaults are added to them as in Docker.
        """
        created = {op.key for op in self.history if op.kind == "write" and op.value is not None}
        marks = {
            index: {key: mark_of(spec) for key, spec in specs.items() if key in created}
            for index, specs in states.items()
        }
        set_at: dict[tuple[str, str | None], list[int]] = {}
        replaced_at: dict[tuple[str, str | None], list[int]] = {}
        for before, index in pairwise(sorted(marks)):
            for key in marks[before].keys() | marks[index].keys():
                old_value = marks[before].get(key)
                value = marks[index].get(key)
                if value != old_value:
                    set_at.setdefault((key, value), []).append(index)
                    replaced_at.setdefault((key, old_value), []).append(index)
        writes = [
            replace(op, value=mark_of(op.value), expected=mark_of(op.expected))
            for op in self.history
            if op.key in created
        ]
        hidden = []
        for op in writes:  # a retried request reports the index of the second response
            known = set_at.get((op.key, op.value), ())
            at = next((at for at in known if op.read_index < at <= op.index), None)
            if at is None and op.kind == "cas":
                hidden.append(op)
            op.index = at or op.index
        for op in hidden:  # possibly overwritten within the same entry, and so never visible
            after = {
                write.index
                for write in writes
                if write.key == op.key
                and write is not op
                and (write.kind == "write" or write.expected == op.value)
            }
            known = replaced_at.get((op.key, op.expected), ())
            op.index = next((at for at in known if op.read_index < at <= op.index and at in after), op.index)
        return check_effects(writes, marks, allow_rollback=True)

    def _create_service(self, op: Op, state: ClusterState, mark: str, rng: random.Random) -> AnyCommand:
        self._service_count += 1
        replicas = None if rng.random() < 0.2 else rng.randint(0, 4)
        name = f"s{self._service_count}"
        op.kind, op.key = "write", derive_id("sim service", name)
        op.value = service_spec(
            name,
            replicas=replicas,
            mark=mark,
            image=rng.choice(("web:1", "web:1", "stubborn:1", "probed:1", "crash:1")),
            constraints=self._constraints(replicas, rng),
        )
        spec = self._with_listen_behaviour(json.loads(op.value))
        randomize_update_config(spec, self.cluster.sim.make_rng(f"updates {name}"))
        self._add_reservations(spec)
        self._restart_in_place(spec)
        for extend in self.extensions:
            extend(spec)
        op.value = self._with_networks(spec, state, rng)
        return CreateService(id=op.key, spec=op.value)

    def _constraints(self, replicas: int | None, rng: random.Random) -> tuple[str, ...]:
        """Occasionally return a constraint that excludes one node."""
        if replicas is None or rng.random() < 0.8:
            return ()
        return (f"node.hostname!={rng.choice(sorted(self.cluster.sim.machines))}",)

    def _with_networks(self, spec: dict[str, Any], state: ClusterState, rng: random.Random) -> str:
        if self.networks:
            attach_networks(spec, state, rng)
        return json.dumps(spec)

    def _with_listen_behaviour(self, spec: dict[str, Any]) -> dict[str, Any]:
        if self.networks:
            randomize_listen_delay(
                spec, self.cluster.sim.make_rng(f"listening {spec['Name']} {spec['Labels']['mark']}")
            )
            randomize_target_ports(
                spec, self.cluster.sim.make_rng(f"aiming {spec['Name']} {spec['Labels']['mark']}")
            )
        return spec

    def _add_reservations(self, spec: dict[str, Any]) -> None:
        """Randomly reserve a large share of a node, or a GPU. A separate RNG keeps other choices
        unchanged.
        """
        rng = self.cluster.sim.make_rng(f"reserving {spec['Name']}")
        reservations: dict[str, Any] = (
            dict([rng.choice(RESERVATIONS)]) if rng.random() < RESERVATION_RATE else {}
        )
        if rng.random() < RESERVATION_RATE:
            reservations["GenericResources"] = [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}]
        if reservations:
            spec["TaskTemplate"]["Resources"] = {"Reservations": reservations}

    def _restart_in_place(self, spec: dict[str, Any]) -> None:
        """Randomly have the service restart in place. A separate RNG keeps other choices unchanged."""
        rng = self.cluster.sim.make_rng(f"restarting {spec['Name']}")
        if rng.random() >= IN_PLACE_RATE:
            return
        spec["Labels"][IN_PLACE_LABEL] = "true"
        container = spec["TaskTemplate"]["ContainerSpec"]
        if container["Image"] == "web:1" and rng.random() < LOCKING_RATE:
            container["Image"] = "locking:1"

    def _change_service(
        self, op: Op, state: ClusterState, service: Any, action: str, mark: str, rng: random.Random
    ) -> AnyCommand:
        op.kind, op.key, op.expected = "cas", service.id, service.spec
        if action == "remove":
            op.kind = "write"
            op.value = None
            return RemoveService(service=service.id)
        update_rng = self.cluster.sim.make_rng(f"updates {service.name} {mark}")
        if action != "rewire" and (command := maybe_roll_back(service, update_rng)) is not None:
            op.value = service.previous_spec
            return command
        spec = json.loads(service.spec)
        spec["Labels"]["mark"] = mark
        if action == "scale" and "Replicated" in spec["Mode"]:
            spec["Mode"]["Replicated"]["Replicas"] = rng.randint(0, 5)
        else:
            spec["TaskTemplate"]["ContainerSpec"]["Image"] = f"web:{mark}"
            spec["TaskTemplate"]["RestartPolicy"].pop("MaxAttempts", None)
            spec["UpdateConfig"]["Order"] = rng.choice(("stop-first", "start-first"))
            spec = self._with_listen_behaviour(spec)
            randomize_update_config(spec, update_rng)
            maybe_use_failing_image(spec, update_rng)
        op.value = self._with_networks(spec, state, rng) if action == "rewire" else json.dumps(spec)
        return UpdateService(service=service.id, version=service.version, spec=op.value)

    def _update_node(self, nodes: list[Any], rng: random.Random) -> AnyCommand | None:
        node = rng.choice(nodes)
        drained = [other for other in nodes if other.view.availability != "active"]
        spec = json.loads(node.spec)
        if node.view.availability == "active" and len(drained) * 2 < len(nodes) - 1:
            spec["Availability"] = rng.choice(("drain", "pause"))
        else:
            spec["Availability"] = "active"
        spec["Role"] = node.view.role
        return UpdateNode(node=node.id, version=node.version, spec=json.dumps(spec))
