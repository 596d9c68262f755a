"""Plans a stack as the successor of a Compose project: what it keeps, what is refused, and the report."""

import dataclasses
from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from swarmpy.features.routes.plan import certificates
from swarmpy.features.stacks.plan.deploy import Stack, StackError, Step
from swarmpy.features.stacks.plan.deploy.model import Remarks, Survey
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.features.stacks.plan.predecessor import Predecessor, project_nodes
from swarmpy.features.takeover.plan import adoption, differences, jobs_first, phases, report
from swarmpy.features.takeover.plan.differences import Pair
from swarmpy.gotemplate.errors import TemplateError
from swarmpy.model import storage
from swarmpy.model.choices import SCRATCH
from swarmpy.model.commands import AnyCommand
from swarmpy.model.errors import ClusterError, FailedPrecondition
from swarmpy.model.images import canonical_name, pinned_id
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import BUILT_LABEL
from swarmpy.model.labels.volumes import NONE
from swarmpy.model.objects import AdoptedVolume, Node, OldContainer, Service, Takeover, User
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.model.streams.takeovers import Found
from swarmpy.plan import images, levels
from swarmpy.plan.agent.tasks.container import engine_image
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.declaration import AdmitStep
from swarmpy.plan.lookup.choices import values
from swarmpy.plan.lookup.routes import cluster_settings
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.nodes.status import is_active, is_usable
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.releases import history
from swarmpy.plan.template import NodeContext, TemplateContext, expand_container
from swarmpy.plan.volumes.affinity import affinity_of
from swarmpy.plan.volumes.mounts import is_local, requested_volume
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

_IMAGE_LABEL = "com.docker.stack.image"


def node_of(state: ClusterState, stack: str) -> Node:
    """Return the node whose project the stack may take over. Raises FailedPrecondition."""
    levels.require_gate(state, "take-overs")
    phases.check_idle(state, stack)
    if history.service_names(state, stack):
        raise FailedPrecondition(f"stack {stack} is deployed already: leave out --take-over")
    nodes = project_nodes(state, stack)
    if not nodes:
        others = {one.project for node in state.nodes for one in node.description.foreign_writers} - {""}
        advice = (
            f"name the stack as its project ({', '.join(sorted(others))})" if others else "start it first"
        )
        raise FailedPrecondition(
            f"no Compose project {stack} runs on a node: {advice}, or leave out the flag"
        )
    if len(nodes) > 1:
        names = " and ".join(sorted(node.hostname for node in nodes))
        raise FailedPrecondition(f"a project {stack} runs on {names}: stop all but one, and try again")
    if not (is_usable(nodes[0]) and is_active(nodes[0])):
        raise FailedPrecondition(
            f"the project's node {nodes[0].hostname} takes no tasks now: see 'swarmpy node ls'"
        )
    return nodes[0]


def _drafted(
    state: ClusterState, commands: Iterable[AnyCommand | None], user: User | None, admit: AdmitStep
) -> ClusterState:
    """Return the state after the commands of a release. Raises ClusterError."""
    for command in filter(None, commands):
        state = state.with_changes(admit(state.at, state, command, user)[0], at=state.at)
    return state


def _uncertified(state: ClusterState, stack: str) -> Iterator[str]:
    """Yield why hosts of the stack would get no certificate. Browsers would refuse a site that works now."""
    own = {route.host for one in owned(state, SERVICE, stack) for route in one.requested.view.routes}
    hosts: dict[str, list[str]] = {}
    for host, item in certificates.needed(state).items():
        if host in own and not certificates.served(state, item):
            hosts.setdefault(certificates.obstacle(state, item), []).append(host)
    for reason in filter(None, hosts):
        yield f"{', '.join(hosts[reason])} would have no certificate: {reason}"


class Project(Predecessor):
    """A project as its node has just described it.

    `files` has the Compose files that the command reads, relative to its project's folder, and `built` the
    names of the images that it builds.
    """

    def __init__(self, node: Node, found: Found, files: Collection[str], built: Collection[str]) -> None:
        self._node = node
        self._found = found
        self._files = files
        self._built = set(map(canonical_name, built))
        self._containers = sorted(
            found.project.containers, key=lambda one: (one.stage, one.service, found.details[one.id].number)
        )
        self.node_id = node.id
        self.networks = frozenset(found.project.networks)

    def check(self, _state: ClusterState, stack: str) -> None:
        """Refuse to go on without one of Compose's files, which would explain any other difference."""
        for container in (one for one in self._containers if one.is_running):
            used = self._found.details[container.id].compose_files
            if unread := [path for path in used if path not in self._files]:
                message = (
                    f"Compose created container {container.name} with {', '.join(unread)}, which this "
                    f"command does not read: give it {' '.join(f'-c {path}' for path in used)}, or first "
                    "run 'docker compose up -d --force-recreate' with only the files that stay"
                )
                raise StackError("stack", stack, FailedPrecondition(message))

    def without(self, state: ClusterState) -> ClusterState:
        """Return the state as it will be once the project has stopped."""
        node = state.nodes.get(self._node.id) or self._node
        names = {one.name for one in self._containers}
        owners = {f"container {name}" for name in names}
        usage = replace(
            node.host_usage, ports=tuple(one for one in node.host_usage.ports if one.owner not in owners)
        )
        writers = tuple(one for one in node.description.foreign_writers if one.container not in names)
        description = replace(node.description, host=usage, foreign_writers=writers)
        return state.with_changes([Put(replace(node, description=description))], at=state.at)

    def surveyed(self, survey: Survey) -> Survey:
        """What the project writes to is the stack's data, whatever other nodes have at the same paths."""
        mounts = (one for details in self._found.details.values() for one in details.mounts)
        written = (
            one.folder or one.source for one in mounts if one.is_writable and differences.holds_data(one)
        )
        return dataclasses.replace(
            survey, local_node=self.node_id, homes=dict.fromkeys(written, self.node_id)
        )

    def adapted(self, state: ClusterState, stack: Stack) -> Stack:
        """Keep the digests that run, and put jobs first. Raises StackError, also for other projects."""
        if stack.is_partial:
            raise StackError("stack", stack.name, FailedPrecondition("a run takes over nothing"))
        obstacles = Obstacles(stack.name, stack.locations)
        is_routed = any(service_view(text).routes for text, _ in stack.services)
        for message in self._other_projects(state, is_routed=is_routed):
            obstacles.add_error("stack", stack.name, FailedPrecondition(message))
        services = []
        remarks = dict(stack.remarks)
        for text, auth in stack.services:
            view = service_view(text)
            spec = parse_spec(text)
            with obstacles.about("service", view.name):
                if image := self._running_image(state, stack.name, view):
                    spec["TaskTemplate"]["ContainerSpec"]["Image"] = image
                    if pinned_id(view.task_template.container.image) not in ("", pinned_id(image)):
                        note = (
                            f"it keeps the image that runs, although {canonical_name(image)} has a newer one"
                        )
                        remarks[view.name] = remarks.get(view.name, Remarks()).extended(notes=[note])
            services.append((compact_json(spec), auth))
        obstacles.check()
        return jobs_first.ordered(dataclasses.replace(stack, services=tuple(services), remarks=remarks))

    def _running_image(self, state: ClusterState, stack: str, spec: ServiceSpec) -> str:
        """Return the image with the digest that runs, or "" if it has none to keep. Raises ClusterError."""
        image = spec.task_template.container.image
        name = canonical_name(image)
        is_own = BUILT_LABEL in spec.labels or name in self._built or images.find(state, image)
        if is_own or "@" in spec.labels.get(_IMAGE_LABEL, ""):
            return ""
        for container in (one for one in self._containers if f"{stack}_{one.service}" == spec.name):
            details = self._found.details[container.id]
            if details.image == name and details.digest:
                return f"{name}@{details.digest}"
            if details.image == name and (pinned_id(image) or not details.has_current_image):
                raise FailedPrecondition(
                    f"container {container.name} runs an image {name} whose digest is unknown, and the tag "
                    "may mean another now: run 'docker compose up -d --pull always' first, or give the "
                    "cluster the image with 'swarmpy image push'"
                )
        return ""

    def _other_projects(self, state: ClusterState, *, is_routed: bool) -> Iterator[str]:
        """Yield what the take-over could not do without touching something else."""
        settings = cluster_settings(state)
        numbers = {settings.http_port, settings.https_port}
        for other in self._found.neighbours:
            who = f"container {other.name}"
            if other.project == self._found.project.name:
                yield f"{who} runs a command of the project: wait until it has ended"
                continue
            if other.project:
                who += f" of project {other.project}"
            if (held := sorted(numbers.intersection(other.ports))) and (is_routed or other.networks):
                yield (
                    f"{who} holds port {' and '.join(map(str, held))} on node {self._node.hostname}, and a "
                    "take-over touches no other project: first let this project publish a port of its own, "
                    "without that proxy's network, and deploy it without a route"
                )
            elif own := sorted(self.networks.intersection(other.networks)):
                yield (
                    f"{who} is on the project's network {own[0]}, which the stack's replaces: disconnect it "
                    f"with 'docker network disconnect {own[0]} {other.name}'"
                )

    def review(
        self, state: ClusterState, stack: Stack, steps: list[Step], admit: AdmitStep
    ) -> tuple[list[Step], Takeover]:
        """Compare each container with the task that the release would really create. Raises StackError."""
        commands = [step.command for step in steps]
        try:
            planned = _drafted(state, commands, stack.user, admit)
            takeover = self._takeover(stack.name, planned)
            planned = planned.with_changes(list(adoption.records(planned, takeover)), at=state.at)
            pairs = self._pairs(stack.name, planned)
            wanted = self._images(planned, stack.name)
        except (ClusterError, TemplateError, ValueError) as error:
            raise StackError("stack", stack.name, FailedPrecondition(str(error))) from None
        shared = [mount for pair in pairs for mount in differences.shared_mounts(pair)]
        data = {mount.folder or mount.source for mount in shared if mount.is_writable}
        takeover = replace(takeover, data=tuple(sorted(data)), images=wanted)
        obstacles = Obstacles(stack.name, stack.locations)
        for pair in pairs:
            for message in self._differences(planned, stack, pair):
                obstacles.add_error(
                    "service", f"{stack.name}_{pair.old.service}", FailedPrecondition(message)
                )
        for message in (*self._left_behind(planned, takeover, pairs), *_uncertified(planned, stack.name)):
            obstacles.add_error("stack", stack.name, FailedPrecondition(message))
        obstacles.check()
        return [*steps, *report.steps(planned, takeover, self._found, pairs)], takeover

    def _images(self, state: ClusterState, stack: str) -> dict[str, str]:
        """Return the images of the services that may run on the node. Raises ValueError."""
        found = {}
        for service in owned(state, SERVICE, stack):
            template = service.requested.view.task_template
            if node_matches(template.placement.constraints, self._node):
                found[engine_image(template.container, self._node.description.architecture)] = service.id
        return found

    def _successors(self, stack: str, state: ClusterState) -> Iterator[tuple[OldContainer, Service, int]]:
        """Yield each container that has a successor, with its service and its slot, or 0 for a global one."""
        for container in self._containers:
            service = state.service_named(f"{stack}_{container.service}")
            if service is None:
                continue
            view = service.requested.view
            number = [one for one in self._containers if one.service == container.service].index(container)
            is_global = view.mode.api_name.startswith("global")
            if number < (1 if is_global or view.is_job else max(view.replicas, 1)):
                yield container, service.requested, 0 if is_global else number + 1

    def _pairs(self, stack: str, state: ClusterState) -> list[Pair]:
        """Raises TemplateError."""
        about = self._node.description
        node = NodeContext(self._node.id, about.hostname, about.os or "linux", about.architecture)
        pairs = []
        for container, service, slot in self._successors(stack, state):
            task = new_task(state.at, state, service, slot or node.id, origin="takeover")
            context = TemplateContext(
                service.id, service.name, task.id, task.name, str(slot or node.id), node, service.view.labels
            )
            new = expand_container(task.view.container, context)
            pairs.append(Pair(self._found, container, new, service.view.is_job))
        return pairs

    def _takeover(self, stack: str, state: ClusterState) -> Takeover:
        """Return the take-over with its volumes. Of several containers, the first owns an anonymous one."""
        volumes: dict[str, AdoptedVolume] = {}
        for pair, (_, service, slot) in zip(
            self._pairs(stack, state), self._successors(stack, state), strict=True
        ):
            for name, folder in differences.folders(pair).items():
                volumes.setdefault(name, AdoptedVolume(name=name, folder=folder))
            for old in (one for one in pair.details.mounts if not one.source.startswith("/")):
                new = pair.mounts.get(old.target)
                declared = {mount.source for mount in service.view.task_template.container.mounts}
                if storage.is_anonymous(old.source) and old.source not in declared and not pair.is_job:
                    adopted = AdoptedVolume(name=old.source, service=service.name, slot=slot, path=old.target)
                    volumes.setdefault(old.source, adopted)
                elif new is not None and new.source == old.source and is_local(requested_volume(new)):
                    is_defined = bool(old.folder or requested_volume(new).options)  # a survey records those
                    if not is_defined:
                        volumes.setdefault(old.source, AdoptedVolume(name=old.source))
        project = self._found.project
        return Takeover(id=stack, node_id=self._node.id, project=project, volumes=tuple(volumes.values()))

    def _differences(self, state: ClusterState, stack: Stack, pair: Pair) -> Iterator[str]:
        yield from differences.variables(pair)
        yield from differences.mounts(pair, stack.binds)
        name = f"{stack.name}_{pair.old.service}"
        for volume, folder in differences.folders(pair).items():
            record = state.volume_on(volume, self._node.id)
            if record is None or storage.bound_path(record.options) != folder:
                yield f"volume {volume} would stand for two folders: run 'docker compose up -d' first"
        for path in pair.details.databases:
            if not (pair.is_job or storage.overlaps(path, values(state, SCRATCH, name))):
                yield (
                    f"container {pair.old.name} has the SQLite database {path} outside its mounts, so the "
                    "service would start without it: copy it to a volume and run 'docker compose up -d' "
                    f"first, or run '{SCRATCH.command(name, path.rpartition('/')[0] or path)}'"
                )
        service = state.service_named(name)
        constraints = service.requested.view.task_template.placement.constraints if service else ()
        if any(differences.shared_mounts(pair)) and not node_matches(constraints, self._node):
            yield (
                f"its data is on node {self._node.hostname}, where it would not run: give it the constraint "
                f"node.hostname=={self._node.hostname} in place of any that excludes the node"
            )
        is_free = affinity_of(state, None) == NONE == affinity_of(state, service)
        others = (one for one in state.nodes if one.id != self._node.id and node_matches(constraints, one))
        if is_free and any(differences.shared_mounts(pair)) and any(others):
            yield (
                "it could start on another node without its data, because the cluster's volume affinity is "
                "none: run 'swarmpy swarm update --volume-affinity auto', or give it the constraint "
                f"node.hostname=={self._node.hostname}"
            )

    def _left_behind(self, state: ClusterState, takeover: Takeover, pairs: list[Pair]) -> Iterator[str]:
        """Yield the running containers that nothing replaces, and the data that the stack would not take."""
        replaced = {pair.old.id for pair in pairs}
        for container in self._containers:
            details = self._found.details[container.id]
            if container.id in replaced or not container.is_running:
                continue
            if state.service_named(f"{takeover.id}_{container.service}") is None:
                if not report.route_ports(state, takeover.id).intersection(details.ports):
                    yield (
                        f"container {container.name} runs, and the stack has no service {container.service}: "
                        f"add it or select its profile, or else run 'docker stop {container.name}'"
                    )
            elif any(storage.is_anonymous(mount.source) for mount in details.mounts):
                yield (
                    f"container {container.name} has volumes of its own, and its service too few replicas: "
                    "set `deploy.replicas`, or scale it down with Compose first"
                )
        for reason in adoption.elsewhere(state, takeover):
            yield f"{reason}, which the stack might take for the project's: see 'swarmpy volume ls'"
