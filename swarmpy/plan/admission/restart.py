"""Admission of `service restart`: a forced update that leaves the rollback target as it is."""

from functools import partial

from msgspec.structs import replace

from swarmpy.model.commands import RestartService, Result, RunJob
from swarmpy.model.errors import NotFound
from swarmpy.model.objects import Service
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.admission import cron
from swarmpy.plan.admission import service as services
from swarmpy.plan.admission.warnings import service_warnings
from swarmpy.plan.declaration import Admitted, Declaration, Permission
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def restart(now: int, state: ClusterState, command: RestartService) -> Admitted:
    """Admit POST /swarmpy/v1/services/{id}/restart at cluster time `now` (ns). Raises ClusterError."""
    service = state.services.get(command.service)
    if service is None:
        raise NotFound(f"service {command.service} not found")
    if service.runs is not None:  # an update would start no run
        return cron.run(now, state, RunJob(service=service.id, replace=True))
    counter = (max(one.view.task_template.force_update for one in (service, service.requested)) + 1) % 2**64
    # A restart is a repair: it runs the released spec, and is neither held nor a canary.
    force = partial(_with_force_update, counter=counter)
    restarted, warnings = services.update_both_versions(
        now, state, service, force, "the service was restarted"
    )
    held = service.held
    if held is not None and held.spec:
        held = replace(held, spec=_with_force_update(held.spec, counter))
    restarted = replace(_keep_rollback_target(service, restarted), held=held)
    return [Put(restarted, "service restart")], Result(
        id=service.id, warnings=warnings + service_warnings(state, service, restarted)
    )


def _keep_rollback_target(old: Service, new: Service) -> Service:
    spec = old.previous_spec
    version = old.previous_spec_version
    if spec and version == old.spec_version:  # rolling back replaced no task before, so it must not now
        spec = _with_force_update(spec, new.view.task_template.force_update)
        version = new.spec_version
    # A restart that interrupts an update also rolls that update out, and so is subject to its failure action.
    unfinished = old.update is not None and old.update.state in services.UNFINISHED_UPDATE_STATES
    rolls_out = unfinished and old.restart_version != old.spec_version
    return replace(
        new,
        previous_spec=spec,
        previous_spec_version=version,
        previous_auth=old.previous_auth,
        restart_version=0 if rolls_out else new.spec_version,
    )


def _with_force_update(spec: str, counter: int) -> str:
    raw = parse_spec(spec)
    raw["TaskTemplate"]["ForceUpdate"] = counter
    return compact_json(raw)


COMMANDS = (Declaration(RestartService, restart, Permission.OWN_SERVICE),)
