"""Rendering of cluster objects as Docker API JSON, with Docker's field names, timestamps and omissions.

Specs are returned as stored, embedded with `msgspec.Raw` without parsing. Defaults are never stored;
`model.specs.defaults` adds them on request.
"""

import base64
import json
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

import msgspec
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Cluster, DeviceAccess, Node, Object, Resource, Service, Task
from swarmpy.model.specs import SECOND, Port
from swarmpy.model.specs.defaults import service_with_defaults, swarm_with_defaults
from swarmpy.plan.canary import notes as canary_notes
from swarmpy.plan.canary.status import step_count
from swarmpy.plan.cluster.ca_rotation import has_completed
from swarmpy.plan.cron import runs
from swarmpy.plan.cron.notes import status_line
from swarmpy.plan.devices import usable_devices
from swarmpy.plan.levels import too_old_fix, too_old_reason
from swarmpy.plan.nodes.status import was_refused
from swarmpy.plan.orchestrator.modes.registry import is_job_completion, mode_of
from swarmpy.plan.volumes.waits import is_blocked
from swarmpy.ports import ManagersView
from swarmpy.state.cluster_state import ClusterState

Json = dict[str, Any]

_ZERO_TIME = "0001-01-01T00:00:00Z"


def json_response(value: Any, status: int = 200) -> web.Response:
    """Return a JSON response with a trailing newline, as Docker sends it."""
    return web.Response(
        status=status, body=msgspec.json.encode(value) + b"\n", content_type="application/json"
    )


def list_response(items: Iterable[Json]) -> web.Response:
    """Return a JSON list response.

    Each item is encoded as soon as `items` yields it, so the garbage collector never has many to scan.
    """
    body = b",".join(map(msgspec.json.encode, items))
    return web.Response(body=b"[%b]\n" % body, content_type="application/json")


# The cache is large, because a list with more timestamps would evict each before its next use.
@lru_cache(maxsize=20_000)
def timestamp(nanoseconds: int) -> str:
    """Format as Go's RFC3339Nano in UTC, without trailing zeros. 0 is Go's zero time."""
    if not nanoseconds:
        return _ZERO_TIME
    seconds, fraction = divmod(nanoseconds, SECOND)
    digits = f".{fraction:09d}".rstrip("0") if fraction else ""
    return f"{datetime.fromtimestamp(seconds, UTC).isoformat()[:19]}{digits}Z"


def object_meta(item: Object) -> Json:
    """Render the fields common to all objects."""
    return {
        "ID": item.id,
        "Version": {"Index": item.version},
        "CreatedAt": timestamp(item.created_at),
        "UpdatedAt": timestamp(item.updated_at),
    }


def _raw(text: str) -> msgspec.Raw:
    return msgspec.Raw((text or "{}").encode())


# ---------------------------------------------------------------- services


def service(
    item: Service, *, defaults: bool = False, failure_action: str = "", status: Json | None = None
) -> Json:
    """Render a service. `defaults` corresponds to ?insertDefaults=true."""
    result = object_meta(item)
    if (canary := item.canary) is not None:
        step = {"Step": canary.step + 1, "Steps": step_count(canary), "Percent": canary.percent}
        result["Canary"] = {"State": canary.state, **step, "Message": canary_notes.summary(item, canary)}
    endpoint = _endpoint(item)
    item = item.requested
    if item.held is not None:
        result["HeldSince"] = timestamp(item.held.since)
    if item.shared_volumes:
        result["SharedVolumes"] = [volume.name for volume in item.shared_volumes]
    result["Spec"] = (
        service_with_defaults(json.loads(item.spec), item.shared_names, failure_action)
        if defaults
        else _raw(item.spec)
    )
    if item.previous_spec:
        result["PreviousSpec"] = _raw(item.previous_spec)
    result["Endpoint"] = endpoint
    if item.update is not None:
        update: Json = {"State": item.update.state}
        if item.update.started_at:
            update["StartedAt"] = timestamp(item.update.started_at)
        if item.update.completed_at:
            update["CompletedAt"] = timestamp(item.update.completed_at)
        if item.update.by_user:
            update["PausedByUser"] = True
        result["UpdateStatus"] = {**update, "Message": item.update.message}
    if item.last_execution:
        iteration = {"Index": item.spec_version}
        result["JobStatus"] = {"JobIteration": iteration, "LastExecution": timestamp(item.last_execution)}
    if item.runs is not None:
        job = result.setdefault("JobStatus", {"JobIteration": {"Index": item.spec_version}})
        job["Schedule"] = schedule(item)
        # Docker's CLI waits for a job's tasks after a create or update, unless the update is complete.
        result["UpdateStatus"] = {"State": "completed", "Message": "the spec applies to the next run"}
    if status is not None:
        result["ServiceStatus"] = status
    return result


def schedule(item: Service) -> Json:
    """Render the status of a scheduled job. Times that do not apply are omitted."""
    status = runs.runs_of(item)
    last = runs.find(item, runs.SUCCEEDED, runs.FAILED)
    times = {"NextRun": status.due, "LastSuccess": status.last_success}
    return {
        "Summary": status_line(item),
        "Running": not item.is_between_runs,
        **{key: timestamp(value) for key, value in times.items() if value},
        "LastResult": last.state if last else "",
        "LastError": last.reason if last else "",
        "Skipped": [
            {"ScheduledAt": timestamp(run.scheduled_at), "Reason": run.reason}
            for run in reversed(status.history)
            if run.state == runs.SKIPPED
        ],
    }


def _endpoint(item: Service) -> Json:
    """Render the endpoint spec with the allocated ports and VIPs."""
    endpoint = item.view.endpoint_spec
    if not item.vips and (endpoint is None or not endpoint.ports):
        return {"Spec": {}}
    result: Json = {"Spec": {"Mode": endpoint.mode if endpoint is not None else "vip"}}
    if endpoint is not None and endpoint.ports:
        result["Spec"]["Ports"] = [_port(port) for port in endpoint.ports]
        result["Ports"] = [_port(port) for port in item.ports]
    if item.vips:
        result["VirtualIPs"] = [{"NetworkID": vip.network_id, "Addr": vip.address} for vip in item.vips]
    return result


def _port(port: Port) -> Json:
    result: Json = {"Name": port.name} if port.name else {}
    result |= {"Protocol": port.protocol, "TargetPort": port.target_port}
    if port.published_port:
        result["PublishedPort"] = port.published_port
    extensions = {"HostIP": port.host_ip, "Source": port.source}
    return {
        **result,
        "PublishMode": port.publish_mode,
        **{key: value for key, value in extensions.items() if value},
    }


def service_status(state: ClusterState, item: Service) -> Json:
    """Return RunningTasks, DesiredTasks and CompletedTasks for `service ls`, and VolumeWaits if any.

    A task on a lost node keeps its last state but is no longer desired, so it does not count as running.
    """
    tasks = [task for task in state.tasks_of(item.id) if not task.is_canary]
    waits = [task.status.err for task in tasks if is_blocked(task)]
    return ({"VolumeWaits": waits} if waits else {}) | {
        "RunningTasks": sum(
            task.status.state == TaskState.RUNNING and task.desired == TaskState.RUNNING for task in tasks
        ),
        "DesiredTasks": mode_of(item).desired_tasks(item, tasks),
        "CompletedTasks": sum(is_job_completion(item, task) for task in tasks),
    }


# ---------------------------------------------------------------- tasks


def desired_state(item: Task) -> TaskState:
    """Return the API's desired state. As in Swarm, it is "complete" for an active or succeeded job task."""
    succeeded = (item.desired, item.status.state) == (TaskState.SHUTDOWN, TaskState.COMPLETE)
    return (
        TaskState.COMPLETE if item.job and (succeeded or item.desired == TaskState.RUNNING) else item.desired
    )


def task(item: Task) -> Json:
    """Render a task."""
    result = object_meta(item)
    result["Labels"] = item.labels
    result["Spec"] = _raw(item.template)
    result["ServiceID"] = item.service_id
    if item.slot:
        result["Slot"] = item.slot
    if item.node_id:
        result["NodeID"] = item.node_id
    status = item.status
    task_status: Json = {
        "Timestamp": timestamp(status.at),
        "State": status.state.api_name,
        "Message": status.message,
    }
    if status.err:
        task_status["Err"] = status.err
    elif item.reboot_wait is not None:  # as for a pending task, so that `service ps` shows it
        task_status["Err"] = item.reboot_wait.reason
    if status.container_id:
        task_status["ContainerStatus"] = {
            "ContainerID": status.container_id,
            "PID": status.pid,
            "ExitCode": status.exit_code,
        }
    ports = [
        {
            "Protocol": port.protocol,
            "TargetPort": port.target,
            "PublishedPort": port.published,
            "PublishMode": "host",
        }
        for port in status.ports
    ]
    task_status["PortStatus"] = {"Ports": ports} if ports else {}
    result["Status"] = task_status
    result["DesiredState"] = desired_state(item).api_name
    if item.job:
        result["JobIteration"] = {"Index": item.spec_version}
    if item.generic:
        # Docker's API reference uses the first name, but Docker sends the second.
        result["AssignedGenericResources"] = result["GenericResources"] = _generic_resources(item.generic)
    return result


# ---------------------------------------------------------------- nodes


@lru_cache(maxsize=1024)
def _parsed(spec: str) -> Mapping[str, Any]:
    """Parse a stored spec. The result is cached and must not be modified."""
    parsed: Json = json.loads(spec or "{}")
    return parsed


def node(item: Node, cluster: Cluster | None, managers: ManagersView) -> Json:
    """Render a node. ManagerStatus is present only while the node is a Raft member."""
    result = object_meta(item) | {"Version": {"Index": item.spec_version}}
    view = item.view
    result["Spec"] = {
        "Labels": {},
        **_parsed(item.spec),
        "Role": view.role,
        "Availability": view.availability,
    }
    result["Description"] = _description(item, cluster)
    status: Json = {"State": item.status.state.api_name}
    if item.status.message or item.description.problem:
        status["Message"] = item.status.message or item.description.problem
    if was_refused(item):
        status["Message"] = f"{too_old_reason(item.description)}: {too_old_fix(item.description)}"
        status["TooOld"] = True
    result["Status"] = {**status, "Addr": item.status.address}
    if item.manager_address:
        is_leader = item.id == managers.leader
        stalled = "" if is_leader else item.description.stalled
        reachable = is_leader or (item.id in managers.reachable and not stalled)
        manager_status: Json = {}
        if is_leader:
            manager_status["Leader"] = True
        elif stalled:
            manager_status["Stalled"] = stalled
        manager_status["Reachability"] = "reachable" if reachable else "unreachable"
        result["ManagerStatus"] = {**manager_status, "Addr": item.manager_address}
    return result


def _description(item: Node, cluster: Cluster | None) -> Json:
    description = item.description
    resources: Json = {"NanoCPUs": description.nano_cpus, "MemoryBytes": description.memory_bytes}
    if description.generic:
        resources["GenericResources"] = _generic_resources(description.generic)
    engine: Json = {"EngineVersion": description.engine_version}
    if description.engine_labels:
        engine["Labels"] = description.engine_labels
    engine["Plugins"] = [{"Type": kind, "Name": name} for kind, name in description.plugins]
    return {
        "Hostname": description.hostname,
        "Platform": {"Architecture": description.architecture, "OS": description.os},
        "Resources": resources,
        "Engine": engine,
        "SwarmpyVersion": description.swarmpy_version,
        **({"SwarmpyBalancer": description.balancer} if description.balancer else {}),
        **({"SwarmpyDevices": _device_access(description.devices)} if description.devices else {}),
        "TLSInfo": _node_tls_info(item, cluster) if cluster is not None and item.certificate else {},
    }


def _device_access(access: DeviceAccess) -> Json:
    return {
        "AllowPrivileged": access.privileged,
        "AllowDevices": list(access.patterns),
        "Present": [*usable_devices("", access), *access.cdi_devices],
        "CDI": access.cdi,
    }


def _node_tls_info(item: Node, cluster: Cluster) -> Json:
    """Render a node's TLSInfo. During a CA rotation, the old root is reported until the node has dropped it.

    Docker's CLI counts the nodes by these fields for its progress bars.
    """
    rotation = cluster.root_rotation
    if rotation is None:
        return tls_info(cluster.root_cert)
    issuer, trusted = (
        rotation.new_cert if has_completed(rotation, item, phase) else rotation.old_cert
        for phase in ("issue", "retire")
    )
    return {**tls_info(issuer), "TrustRoot": trusted}


def _generic_resources(resources: Iterable[Resource]) -> list[Json]:
    result: list[Json] = []
    for resource in resources:
        result += [{"NamedResourceSpec": {"Kind": resource.kind, "Value": name}} for name in resource.names]
        if not resource.names:
            result.append({"DiscreteResourceSpec": {"Kind": resource.kind, "Value": resource.value}})
    return result


# ---------------------------------------------------------------- cluster


def cluster(item: Cluster) -> Json:
    """Render the cluster without tokens or keys, for GET /info."""
    result = object_meta(item)
    result["Spec"] = swarm_with_defaults(json.loads(item.spec or "{}"))
    result["TLSInfo"] = tls_info(item.root_cert)
    if item.root_rotation is not None:  # as in Docker, the issuer is the one that nodes are moving to
        result["TLSInfo"] = {**tls_info(item.root_rotation.new_cert), "TrustRoot": item.root_cert}
    result["RootRotationInProgress"] = item.root_rotation is not None
    result["DefaultAddrPool"] = list(item.address_pools)
    result["SubnetSize"] = item.subnet_size
    result["DataPathPort"] = item.data_path_port
    return result


def cluster_with_tokens(item: Cluster) -> Json:
    """Render the cluster with its join tokens, for GET /swarm."""
    tokens = {"Worker": item.worker_token, "Manager": item.manager_token}
    return {**cluster(item), "JoinTokens": tokens}


@lru_cache(maxsize=16)
def _tls_info(root_cert: str) -> tuple[tuple[str, str], ...]:
    try:
        certificate = x509.load_pem_x509_certificate(root_cert.encode())
    except ValueError:
        return (("TrustRoot", root_cert),)
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return (
        ("TrustRoot", root_cert),
        ("CertIssuerSubject", base64.b64encode(certificate.subject.public_bytes()).decode()),
        ("CertIssuerPublicKey", base64.b64encode(key).decode()),
    )


def tls_info(root_cert: str) -> Json:
    """Return TrustRoot, CertIssuerSubject and CertIssuerPublicKey (base64 DER) of the cluster CA."""
    return dict(_tls_info(root_cert)) if root_cert else {}
