"""The spec of a stack's service, for whole nodes in virtual time."""

import json

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.sim.workloads.clients import service_spec


def spec_of(name, image="web:1", *, job=False, volume="", labels=None, env=()):
    spec = json.loads(
        service_spec(name, replicas=1, image=image, mark="1", constraints=("node.hostname==w1",))
    )
    spec["Labels"] = {NAMESPACE_LABEL: name.partition("_")[0]} | (labels or {})
    spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = [
        {"Source": one, "Target": f"/{one}"} for one in volume.split(",") if one
    ]
    spec["TaskTemplate"]["ContainerSpec"].setdefault("Env", []).extend(env)
    if job:
        spec = {key: spec[key] for key in ("Name", "Labels", "TaskTemplate")} | {
            "Mode": {"ReplicatedJob": {}}
        }
    return json.dumps(spec)
