"""Reports the services whose tasks make calls that their read-only Docker socket refuses."""

from collections.abc import Iterator

from swarmpy.model.api_calls import MAX_REFUSED_CALLS
from swarmpy.model.objects import Service
from swarmpy.plan import api_socket
from swarmpy.plan.admission.default_labels import REFUSALS, SOCKET
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases.history import stack_of
from swarmpy.state.cluster_state import ClusterState


def refusal_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the services whose present version has made a refused call.

    Tasks that have ended count too, because many tools exit when they are refused.
    """
    for service in facts.state.services:
        spec = service.requested.view
        if api_socket.access_mode(spec.task_template.container) != api_socket.READ_ONLY:
            continue
        calls = _refused_calls(facts.state, service)[:MAX_REFUSED_CALLS]
        if calls and not REFUSALS.is_on(spec):
            detail = f"its read-only Docker socket has refused {', '.join(calls)}"
            fix = f"if it works all the same, run '{_ignoring(service)}'. {_widening(facts.state, service)}"
            yield of_service("docker-socket", service, "Docker calls refused", detail, fix)


def _refused_calls(state: ClusterState, service: Service) -> list[str]:
    calls: set[str] = set()
    for task in (one for one in state.tasks_of(service.id) if one.status.refused_calls):
        if task.spec_version > service.spec_version or not is_dirty(
            service, task, state.nodes.get(task.node_id)
        ):
            calls.update(task.status.refused_calls)
    return sorted(calls)


def _ignoring(service: Service) -> str:
    return f"swarmpy service update --label-add {REFUSALS.label}={REFUSALS.value} {service.name}"


def _widening(state: ClusterState, service: Service) -> str:
    """Return how to give the service the whole API, so that later deployments keep it."""
    mounts = filter(api_socket.is_docker_socket, service.requested.view.task_template.container.mounts)
    flags = f"--container-label-rm {api_socket.LABEL}"
    if all(mount.read_only for mount in mounts):
        flags = f"--label-add {SOCKET.label}={SOCKET.value} {flags}"
    elif stack_of(service):  # only a label in the file can have narrowed a writable mount
        return f"To make it root on its node and in the cluster, remove the file's label {api_socket.LABEL}"
    text = (
        "If you trust it as root on its node and in the cluster, have an admin run "
        f"'swarmpy service update {flags} {service.name}'"
    )
    stack = stack_of(service)
    if any(user.role == "deployer" and stack in user.stacks for user in state.users):
        text += "; deployers and commits can then change the service only with the grant privileged"
    return text
