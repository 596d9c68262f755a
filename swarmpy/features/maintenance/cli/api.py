"""Requests to the cluster that outlast a restart of the manager that serves them."""

import time
from collections.abc import Callable
from typing import Any

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import ApiError, Client, filter_query
from swarmpy.client.outage import is_outage, outlast_outage
from swarmpy.features.maintenance.plan.cluster import Cluster, Json, from_summary
from swarmpy.features.maintenance.plan.downtime import Workload, with_two_copies
from swarmpy.model.labels import reboot

POLL_INTERVAL = 1.0


def wait_until(obstacle: Callable[[], str], seconds: float, what: str) -> None:
    """Poll until there is no obstacle. A failed request is one. Raises CommandError after `seconds`."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            reason = obstacle()
        except CommandError as error:
            reason = error.message
        if not reason:
            return
        if time.monotonic() > deadline:
            raise CommandError(f"{what} within {seconds:g} s: {reason}")
        time.sleep(POLL_INTERVAL)


def patiently(request: Callable[[], Any]) -> Any:
    """Repeat a request during an outage, and after a conflicting write. Raises CommandError."""
    return outlast_outage(request, lambda _: None, "", is_transient=_is_expected)


def _is_expected(error: CommandError) -> bool:
    """These commands restart the machine that they talk to, so even a failed ssh login passes."""
    return not isinstance(error, ApiError) or is_outage(error) or error.reason == "stale-version"


class Api:
    """The API requests of `node upgrade` and `node reboot`. All raise CommandError."""

    def __init__(self, host: str) -> None:
        self.client = Client(host)

    def get(self, path: str, **query: str) -> Any:
        """Read a resource, waiting for a leader if necessary."""
        return patiently(lambda: self.client.get(path, **query))

    def poll(self) -> Cluster:
        """Read the cluster with one attempt."""
        return from_summary(self.client.get("/swarmpy/v1/summary"))

    def cluster(self) -> Cluster:
        """Read the cluster."""
        return from_summary(self.get("/swarmpy/v1/summary"))

    def findings(self, node_id: str) -> list[Json]:
        """Return what the doctor says of the node's loss."""
        return list(self.get("/swarmpy/v1/doctor", without=node_id)["findings"])

    def workload(self, node_id: str) -> Workload:
        """Return what runs on a node."""
        tasks = self.get("/tasks", **filter_query([("node", node_id), ("desired-state", "running")]))
        specs = {service["ID"]: service["Spec"] for service in self.get("/services")}
        running = [task for task in tasks if task["Status"]["State"] == "running"]
        return Workload(running, specs, self.findings(node_id), self.replicated_volumes())

    def volumes(self) -> list[Json]:
        """Return a row for each copy of each volume."""
        return list(self.get("/swarmpy/v1/volumes")["volumes"])

    def addresses(self) -> list[Json]:
        """Return the floating addresses and DNS names."""
        return list(self.get("/swarmpy/v1/addresses")["addresses"])

    def replicated_volumes(self) -> set[str]:
        """Return the names of the volumes that have two current copies."""
        return with_two_copies(self.volumes())

    def announce(self, node_id: str, availability: str, planned: reboot.Reboot | None) -> None:
        """Set a node's availability, and set or remove the label of a planned reboot."""

        def write() -> None:
            node = self.client.get(f"/nodes/{node_id}")
            labels = {
                key: value for key, value in (node["Spec"]["Labels"] or {}).items() if key != reboot.LABEL
            }
            if planned:
                labels |= {reboot.LABEL: str(planned)}
            spec = node["Spec"] | {"Labels": labels, "Availability": availability}
            query = {"version": str(node["Version"]["Index"])}
            self.client.call("POST", f"/nodes/{node_id}/update", spec, query=query)

        patiently(write)
