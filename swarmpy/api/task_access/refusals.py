"""Docker's container operations that a manager does not relay, and what to use instead."""

from swarmpy.model.objects import Task

_SCALE = "`swarmpy service scale {service}=N` sets the number of tasks"
_RESTART = "`swarmpy service restart {service}` replaces the tasks"
_UPDATE = "`swarmpy service update {service}` changes the tasks"
_STATES = "`swarmpy service ps {service}` shows the tasks' states"
_SESSION = "`docker logs -f` and `docker exec -it` work from here"

ALTERNATIVES: dict[tuple[str, str], str] = {
    ("DELETE", "/containers/{id}"): _SCALE,
    ("POST", "/containers/{id}/start"): _SCALE,
    ("POST", "/containers/{id}/stop"): _SCALE,
    ("POST", "/containers/{id}/pause"): _SCALE,
    ("POST", "/containers/{id}/unpause"): _STATES,
    ("POST", "/containers/{id}/restart"): _RESTART,
    ("POST", "/containers/{id}/kill"): _RESTART,
    ("POST", "/containers/{id}/update"): _UPDATE,
    ("POST", "/containers/{id}/rename"): _UPDATE,
    ("POST", "/containers/{id}/wait"): _STATES,
    ("POST", "/containers/{id}/attach"): _SESSION,
    ("POST", "/containers/{id}/resize"): _SESSION,
    ("POST", "/commit"): "`docker export` and `docker cp` work from here",
}
"""What to use instead, by method and path."""


def message(method: str, path: str, task: Task, hostname: str) -> str:
    """Return where the container is, and what to do."""
    alternative = ALTERNATIVES[method, path].format(service=task.service_name)
    return (
        f"container {task.name} is on node {hostname}, and this operation is not relayed: run it on that "
        f"node with the container's name; {alternative}"
    )
