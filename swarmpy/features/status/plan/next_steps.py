"""The command that shows more about each kind of problem. Unlike a problem's fix, it is always safe."""

import shlex
from dataclasses import dataclass, replace

from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.nodes.status import is_unresponsive
from swarmpy.plan.problem_types import Problem
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Step:
    """A shell command to suggest.

    If `node` is set, it must be run on that machine. If `admin` is set, only an admin may run it.
    """

    command: str
    node: str = ""
    admin: bool = False


DAEMON_LOG = Step("journalctl -u swarmpy -n 50", "{name}", admin=True)
HOST_DOCTOR = Step("swarmpy doctor", "{name}", admin=True)
CLUSTER_DOCTOR = Step("swarmpy doctor --cluster", admin=True)
EXPLAIN = Step("swarmpy explain {service}")
_TIMELINE = Step("swarmpy explain --since 24h {name}")
_SERVICE_LOG = Step("swarmpy service logs --tail 20 {service}")
_NET_DOCTOR = Step("swarmpy net doctor", admin=True)
_VOLUMES = Step("swarmpy volume ls")
_RELEASES = Step("swarmpy stack history --no-trunc {stack}")
_ADDRESSES = Step("swarmpy address ls", admin=True)

STEPS = {
    "node": HOST_DOCTOR,
    "node-flapping": _TIMELINE,
    "quorum": Step("swarmpy node ls"),
    "lost-quorum": DAEMON_LOG,
    "reboot": Step("swarmpy node inspect --pretty {name}"),
    "repair-pause": Step("swarmpy explain --since 24h"),
    "disk": Step("swarmpy system df", admin=True),
    "disk-failure": Step("dmesg --ctime --level emerg,alert,crit,err,warn", "{name}", admin=True),
    "tunnel": _NET_DOCTOR,
    "engine-firewall": _NET_DOCTOR,
    "network-path": _NET_DOCTOR,
    "service": EXPLAIN,
    "job": _SERVICE_LOG,
    "docker-socket": _SERVICE_LOG,
    "memory-pressure": Step("swarmpy stats --no-stream"),
    "memory-kill": Step("swarmpy service ps --no-trunc {service}"),
    "canary": EXPLAIN,
    "release": _RELEASES,
    "checkpoint": EXPLAIN,
    "commit": Step("swarmpy stack build-log {stack}"),
    "undeployed": Step("swarmpy stack build-log {stack}"),
    "registry": _RELEASES,
    "variables": Step("swarmpy stack env ls {stack}", admin=True),
    "failed-variables": _RELEASES,
    "repository": _RELEASES,
    "update": Step("swarmpy service ps --no-trunc {service}"),
    "route": _SERVICE_LOG,
    "redirect-loop": EXPLAIN,
    "forward-auth": EXPLAIN,
    "open-route": Step("swarmpy route ls"),
    "overload": Step("swarmpy stats --no-stream"),
    "replica": Step("swarmpy service logs --tail 20 {task}"),
    "errors": _SERVICE_LOG,
    "restore": Step("swarmpy snapshot restore --list", admin=True),
    "volume-copies": _VOLUMES,
    "volume-unsafe": _VOLUMES,
    "volume-damaged": _VOLUMES,
    "volume-full": _VOLUMES,
    "volume-growth": Step("swarmpy system df", admin=True),
    "volume-conversion": _VOLUMES,
    "volume-left": _VOLUMES,
    "volume-old": _VOLUMES,
    "volume-move": _VOLUMES,
    "volume-writer": _VOLUMES,
    "volume-none": Step("swarmpy service inspect --pretty {service}"),
    "certificate": Step("swarmpy route ls"),
    "address": _ADDRESSES,
    "dns": _ADDRESSES,
    "node-certificate": DAEMON_LOG,
    "root-ca": CLUSTER_DOCTOR,
    "user": Step("swarmpy user inspect {name}", admin=True),
    "snapshot": Step("swarmpy snapshot ls", admin=True),
    "volume-snapshot": Step("swarmpy snapshot ls --volumes", admin=True),
    "receiver": Step("swarmpy notify ls", admin=True),
    # Only the overview has these:
    "proxy": DAEMON_LOG,
    "unserved": EXPLAIN,
    "unchecked": HOST_DOCTOR,
    "upgrade": Step("swarmpy node ls"),
}
"""Templates by the kind of problem."""


def next_step(state: ClusterState, problem: Problem) -> Step:
    """Return the command to run about a problem."""
    template = STEPS.get(problem.kind, CLUSTER_DOCTOR)
    node = state.nodes.get(problem.subject)
    if problem.kind == "node" and node is not None and node.status.state is not NodeState.READY:
        if is_unresponsive(node) and node.liveness.host_answers:
            template = DAEMON_LOG
        elif node.status.state is NodeState.DOWN:  # there may be no machine to log in to
            template = _TIMELINE
        else:  # it is ready or down within seconds
            template = Step("swarmpy status")
    service = state.services.get(problem.link.removeprefix("services/"))
    service_name = service.name if service else problem.name
    values = {
        "name": problem.name,
        "stack": problem.stack,
        "service": service_name,
        "task": _ejected_task(state, problem) or service_name,
    }
    command = template.command.format_map({key: shlex.quote(value) for key, value in values.items()})
    return replace(template, command=command, node=template.node.format_map(values))


def _ejected_task(state: ClusterState, problem: Problem) -> str:
    service_id, _, slot = problem.subject.partition("/")
    health = state.route_health.get(service_id)
    if health is None:
        return ""
    tasks = (state.tasks.get(ejection.task) for ejection in health.ejections)
    return next((task.id for task in tasks if task and str(task.slot_key) == slot), "")
