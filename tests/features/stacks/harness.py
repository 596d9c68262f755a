"""Deploys stacks on a `PlanHarness`, through admission and in the order that the API uses."""

import json

import msgspec
from msgspec.structs import replace

from swarmpy import compose
from swarmpy.features.stacks.plan import access
from swarmpy.features.stacks.plan import deploy as stack
from swarmpy.model.commands import UpdateService
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import Role, TaskState, holds_resources
from swarmpy.plan import levels
from swarmpy.plan.admission.admit import admit
from swarmpy.state.changes import Put
from tests.features.rules import ADMIT_STEP, RULES
from tests.plan.harness import PlanHarness, make_node

LABELS = {NAMESPACE_LABEL: "s"}


def node(name, level=levels.FEATURE_LEVEL, **fields):
    role = Role.MANAGER if name.startswith("m") else Role.WORKER
    return make_node(name, role=role, feature_level=level, features=("encryption",), **fields)


def service(name, replicas=1, *, mounts=(), constraints=(), labels=None, container=None, **fields):
    """Return a service of the stack "s" for `Stack.services`. `replicas=None` makes it global."""
    template = {
        "ContainerSpec": {"Image": "app:1", "Mounts": list(mounts)} | (container or {}),
        "Placement": {"Constraints": list(constraints)},
        "Networks": [{"Target": target} for target in fields.pop("networks", ())],
    }
    mode = {"Global": {}} if replicas is None else {"Replicated": {"Replicas": replicas}}
    spec = {"Name": name, "Labels": LABELS | (labels or {}), "TaskTemplate": template, "Mode": mode}
    return json.dumps(spec | fields), ""


def network(name, **fields):
    return json.dumps({"Name": name, "Driver": "overlay", "Labels": LABELS} | fields)


def file(kind, name, data=b"x", labels=LABELS):
    return kind, json.dumps({"Name": name, "Labels": labels}), data


class StackHarness(PlanHarness):
    """`sources` has the nodes' bind sources by hostname and path; a node that is not ready does not answer."""

    def __init__(self, *nodes):
        super().__init__(*(nodes or map(node, ("m1", "w1", "w2"))))
        self.sources = {}
        self.create_ingress()

    def report(self, task, state, err=""):
        if state == TaskState.RUNNING:
            task = self.state.tasks[task.id]
            self.put(Put(replace(task, status=replace(task.status, container_id=f"c-{task.id}"))))
        return super().report(task, state, err)

    def steps(self, wanted):
        paths = stack.binds.paths_to_inspect(wanted)
        ready = [one for one in self.state.nodes if one.status.state.name == "READY"]
        sources = {
            one.id: {
                path: self.sources.get(one.hostname, {}).get(path, stack.model.Source()) for path in paths
            }
            for one in ready
        }
        survey = stack.Survey(sources, local_node="node-m1")
        return stack.plan(self.now, self.state, wanted, f"seed{self.state.version}", survey, admit=ADMIT_STEP)

    def submit(self, command):
        if isinstance(command, UpdateService):
            command = replace(command, version=self.state.services[command.service].version)
        self.put(*admit(self.now, self.state, command, {}, RULES)[0])
        self.plan()

    def settle(self):
        for _ in range(12):
            self.run_agents()
            self.advance(6)

    def deploy(self, *services, **fields):
        steps = self.steps(stack.Stack("s", services=services, **fields))
        for step in steps:
            if step.kind == "directory":
                created = stack.model.Source(kind="directory", empty=True)
                self.sources.setdefault(self.state.nodes[step.id].hostname, {})[step.name] = created
            elif step.command is not None:
                self.submit(step.command)
            if step.awaits_tasks:
                self.settle()
                assert not any(holds_resources(task.status.state) for task in self.tasks(step.id))
        self.settle()
        return steps

    def nodes_of(self, name):
        """Return the hostname of each running task of a service, sorted."""
        tasks = self.running(self.state.service_named(name).id)
        return sorted(self.state.nodes[task.node_id].hostname for task in tasks)


class FileHarness(StackHarness):
    """Deploys Compose files, which it writes to `folder`."""

    def __init__(self, folder):
        super().__init__()
        self.file = folder / "compose.json"
        self.put(Put(replace(self.state.cluster, feature_level=levels.FEATURE_LEVEL, volume_affinity="auto")))

    def up(self, user=None, **services):
        """Deploy the services, and return the warnings."""
        services = {name: {"image": "app:1"} | body for name, body in services.items()}
        self.file.write_text(json.dumps({"services": services, "volumes": {"data": {}, "other": {}}}))
        loaded = compose.convert(compose.load([str(self.file)], environ={}), "s")
        wanted = stack.Stack(
            "s",
            networks=tuple(map(json.dumps, loaded.networks)),
            services=tuple((json.dumps(spec), "") for spec in loaded.services),
            optional=msgspec.convert(loaded.optional, dict[str, stack.OptionalKeys]),
            user=user,
        )
        self.last = self.steps(access.prepare(self.state, user, wanted) if user else wanted)
        for step in (step for step in self.last if step.command):
            self.submit(step.command)
        self.settle()
        return "\n".join([*loaded.warnings, *(text for step in self.last for text in step.warnings)])
