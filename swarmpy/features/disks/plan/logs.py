"""Limits on the logs of tasks: which containers get rotation, and which services have none."""

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.model.specs import LogDriver
from swarmpy.model.specs.container import JSON_FILE
from swarmpy.plan.cluster import disk_settings
from swarmpy.state.cluster_state import ClusterState

ROTATION = LogDriver(name=JSON_FILE, options={"max-size": "20m", "max-file": "5"})


def may_rotate(requested: LogDriver) -> bool:
    """Return whether a task's own log settings leave room for `ROTATION`."""
    return requested.name in ("", JSON_FILE) and not requested.options


def needs_rotation(requested: LogDriver, engine: LogDriver) -> bool:
    """Return whether a task that asks for `requested` gets `ROTATION` on an Engine with these defaults.

    The Engine's options apply only to containers with the Engine's driver.
    """
    name = requested.name or engine.name
    return may_rotate(requested) and name == JSON_FILE and not (engine.name == name and engine.options)


def has_unlimited_logs(state: ClusterState, service: Service) -> bool:
    """Return whether a running task of the service writes a log file that is never rotated."""
    running = (task for task in state.tasks_of(service.id) if task.status.state is TaskState.RUNNING)
    return any(task.status.unlimited_logs for task in running)


def remedy(state: ClusterState, service: Service) -> str:
    """Return the commands that limit the service's logs."""
    own = f"swarmpy service update --log-driver {JSON_FILE} --log-opt max-size=20m --log-opt max-file=5"
    if disk_settings.rotates_logs(state) or not may_rotate(
        service.view.task_template.log_driver or LogDriver()
    ):
        return f"{own} {service.name}"
    return f"swarmpy swarm update --log-rotation on && swarmpy service update --force {service.name}"
