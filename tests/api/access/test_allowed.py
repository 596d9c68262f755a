"""Everything that a user who is not an admin may do. A change to these lists needs a security review."""

from collections import defaultdict

from swarmpy.api.router import Target
from swarmpy.plan.declaration import Permission
from tests.api.conftest import Rig
from tests.features.rules import RULES

ROUTES = {
    ("read", None): {
        "GET /_ping",
        "HEAD /_ping",
        "GET /configs",
        "GET /configs/{id}",
        "GET /events",
        "GET /info",
        "GET /metrics",
        "GET /networks",
        "GET /networks/{id}",
        "GET /nodes",
        "GET /nodes/{id}",
        "GET /secrets",
        "GET /secrets/{id}",
        "GET /services",
        "GET /services/{id}",
        "GET /swarmpy/v1/choices",
        "GET /swarmpy/v1/explain",
        "GET /swarmpy/v1/follows",
        "GET /swarmpy/v1/grants",
        "GET /swarmpy/v1/images",
        "GET /swarmpy/v1/internal-ca",
        "GET /swarmpy/v1/permissions",
        "POST /swarmpy/v1/progress",
        "GET /swarmpy/v1/routes",
        "GET /swarmpy/v1/services/{id}/progress",
        "GET /swarmpy/v1/services/{id}/rebalance",
        "GET /swarmpy/v1/services/{id}/runs",
        "GET /swarmpy/v1/stacks/{name}/builds",
        "GET /swarmpy/v1/stats",
        "GET /swarmpy/v1/history/figures",
        "GET /swarmpy/v1/status",
        "GET /swarmpy/v1/summary",
        "GET /swarmpy/v1/overview",
        "GET /swarmpy/v1/system/usage",
        "GET /swarmpy/v1/traffic",
        "GET /swarmpy/v1/volumes",
        "GET /tasks",
        "GET /tasks/{id}",
        "GET /version",
    },
    ("read", Target.STACK_OR_PREVIEW): {
        "GET /swarmpy/v1/stacks/{name}/diff",
        "GET /swarmpy/v1/stacks/{name}/settings",
        "GET /swarmpy/v1/stacks/{name}/requests",
        "GET /swarmpy/v1/stacks/{name}/releases",
        "GET /swarmpy/v1/stacks/{name}/releases/{number}",
    },
    ("logs", None): {
        "GET /containers/{id}/logs",
        "GET /services/{id}/logs",
        "GET /swarmpy/v1/history/logs",
        "GET /swarmpy/v1/history/requests",
        "GET /swarmpy/v1/history/timeline",
        "GET /swarmpy/v1/routes/logs",
        "GET /swarmpy/v1/stacks/{name}/builds/{number}",
        "GET /tasks/{id}/logs",
    },
    ("logs", Target.STACK_OR_PREVIEW): {
        "GET /swarmpy/v1/stacks/{name}/logs",
        "GET /swarmpy/v1/stacks/{name}/releases/{number}/logs",
    },
    ("read-values", None): {
        "GET /containers/{id}/json",
    },
    ("read-values", Target.STACK_OR_PREVIEW): {
        "GET /swarmpy/v1/stacks/{name}/env",  # only the names
    },
    ("deploy", None): {
        "POST /configs/create",
        "DELETE /configs/{id}",
        "POST /configs/{id}/update",
        "POST /networks/create",
        "DELETE /networks/{id}",
        "POST /secrets/create",
        "DELETE /secrets/{id}",
        "POST /secrets/{id}/update",
        "POST /services/create",
        "DELETE /services/{id}",
        "POST /services/{id}/update",
        "POST /swarmpy/v1/choices",
        "POST /swarmpy/v1/configs/{id}/revisions",
        "POST /swarmpy/v1/secrets/{id}/revisions",
        "POST /swarmpy/v1/services/{id}/abort",
        "POST /swarmpy/v1/services/{id}/confirm-password",
        "POST /swarmpy/v1/services/{id}/pause",
        "POST /swarmpy/v1/services/{id}/promote",
        "POST /swarmpy/v1/services/{id}/renew-volumes",
        "POST /swarmpy/v1/services/{id}/restart",
        "POST /swarmpy/v1/services/{id}/restore",
        "POST /swarmpy/v1/services/{id}/resume",
        "POST /swarmpy/v1/services/{id}/run",
        # These show and take only the user's own: see test_snapshots.py.
        "GET /swarmpy/v1/restores",
        "POST /swarmpy/v1/nodes/{id}/restore",
        "GET /swarmpy/v1/targets/{id}/snapshot/archive",
        "GET /swarmpy/v1/snapshots",
        "POST /swarmpy/v1/snapshots",
        "GET /swarmpy/v1/snapshots/{id}",
    },
    ("deploy", Target.IMAGE_NAME): {
        "POST /swarmpy/v1/images/missing",
        "POST /swarmpy/v1/images/untag",
        "POST /swarmpy/v1/images/upload",
    },
    ("deploy", Target.IMAGE_REFERENCE): {
        "GET /distribution/{name}/json",
    },
    ("deploy", Target.STACK): {
        "POST /swarmpy/v1/stacks/{name}/abort",
        "POST /swarmpy/v1/stacks/{name}/cancel",
        "POST /swarmpy/v1/stacks/{name}/check",
        "POST /swarmpy/v1/stacks/{name}/clone",
        "POST /swarmpy/v1/stacks/{name}/data-rollback",
        "POST /swarmpy/v1/stacks/{name}/deploy",
        "POST /swarmpy/v1/stacks/{name}/promote",
        "POST /swarmpy/v1/stacks/{name}/rollback",
    },
    ("deploy", Target.STACK_OR_PREVIEW): {
        "GET /swarmpy/v1/stacks/{name}/snapshots",
        "POST /swarmpy/v1/stacks/{name}/env",
        "POST /swarmpy/v1/stacks/{name}/runs",
        "GET /swarmpy/v1/stacks/{name}/runs/{id}",
        "POST /swarmpy/v1/stacks/{name}/follow",  # only without options: see test_followed.py
    },
    ("deploy", Target.VOLUME): {
        "DELETE /swarmpy/v1/volumes/{id}",
        "POST /swarmpy/v1/volumes/{id}/export",
        "POST /swarmpy/v1/volumes/{id}/import",
        "DELETE /swarmpy/v1/volumes/{id}/move",
        "POST /swarmpy/v1/volumes/{id}/move",
        "POST /swarmpy/v1/volumes/{id}/replication",
        "DELETE /swarmpy/v1/volumes/{id}/replication",
        "POST /swarmpy/v1/volumes/{id}/restore",
        "DELETE /swarmpy/v1/volumes/{id}/restore",
        "POST /swarmpy/v1/volumes/{id}/use",
    },
    ("exec", None): {
        "GET /exec/{id}/json",
        "POST /exec/{id}/resize",
        "GET /swarmpy/v1/targets/{id}",
        # These check their task in the handler: see tests/features/oneoff/test_api.py.
        "POST /swarmpy/v1/one-offs",
        "GET /swarmpy/v1/one-offs/{id}",
        "DELETE /swarmpy/v1/one-offs/{id}",
        "POST /swarmpy/v1/one-offs/{id}/attach",
        "POST /swarmpy/v1/one-offs/{id}/kill",
        "POST /swarmpy/v1/one-offs/{id}/renew",
        "POST /swarmpy/v1/one-offs/{id}/resize",
        "POST /swarmpy/v1/one-offs/{id}/start",
    },
    ("exec", Target.CONTAINER): {
        "GET /containers/{id}/archive",
        "HEAD /containers/{id}/archive",
        "PUT /containers/{id}/archive",
        "GET /containers/{id}/changes",
        "GET /containers/{id}/export",
        "GET /containers/{id}/stats",
    },
    ("exec", Target.EXEC_INSTANCE): {
        "POST /exec/{id}/start",
    },
    ("exec", Target.NEW_EXEC): {
        "POST /containers/{id}/exec",
    },
    ("exec", Target.TASKS): {
        "POST /swarmpy/v1/targets/{id}/connect",
    },
}
"""The routes, by the action that they need and the target that is checked."""

DEPLOYER_COMMANDS = {
    Permission.OWN_DATA: {"start-snapshot", "restore-volumes", "empty-volumes", "cancel-restore"},
    Permission.OWN_CHOICES: {"set-choices"},
    Permission.NEW_SERVICE: {"create-service"},
    Permission.OWN_SERVICE: {
        "update-service",
        "remove-service",
        "restart-service",
        "run-job",
        "create-one-off",
        "advance-one-off",
        "confirm-password",
    },
    Permission.OWN_SERVICES: {"control-update"},
    Permission.NEW_NETWORK: {"create-network"},
    Permission.OWN_NETWORK: {"remove-network"},
    Permission.NEW_FILE: {"create-file"},
    Permission.OWN_FILE: {"update-file", "revise-file", "remove-file"},
    Permission.OWN_VOLUME: {
        "hold-volume",
        "release-volume",
        "record-volume",
        "forget-volume",
        "move-volume",
        "replicate-volume",
        "use-replica",
        "remove-replicas",
        "cancel-move",
    },
    Permission.OWN_IMAGE_NAME: {"record-image", "record-platforms", "untag-image"},
    Permission.OWN_STACK: {"cancel-release", "start-clone", "start-release"},
    Permission.OWN_FOLLOW: {
        "change-variables",
        "choose-override",
        "record-compose-reading",
        "request-poll",
        "request-run",
    },
}
"""A viewer may send none."""


def test_commands() -> None:
    declared = defaultdict(set)
    for one in RULES.table:
        if one.permission is not Permission.ADMIN:
            declared[one.permission].add(one.command.__struct_config__.tag)
    assert declared == DEPLOYER_COMMANDS


async def test_routes(rig: Rig) -> None:
    declared = defaultdict(set)
    for route in rig.server.routes.all:
        if route.permission != "admin":
            declared[route.permission, route.target].add(f"{route.method} {route.path}")
    assert declared == ROUTES
