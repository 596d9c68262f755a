"""Adds labels to the services from before 0.9.0, so that they keep the defaults of that time.

Their earlier specs get the labels too. Only service labels are added, so no task is replaced. 0.9.0 ignores
the labels. It recognizes such services by the same signs as this module: a read-only Docker socket without
its container label, and a schedule without a default time zone.
"""

import json
from collections.abc import Iterator
from functools import lru_cache

from msgspec.structs import replace

from swarmpy.model.objects import Release, ReleaseSpec, Service
from swarmpy.model.specs import compact_json, service_view
from swarmpy.plan import levels
from swarmpy.plan.admission.default_labels import SOCKET, TIMEZONE
from swarmpy.plan.cron.runs import schedule_of
from swarmpy.plan.releases import specs
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

TZ_LEVEL = levels.VERSIONS.index("0.9.0")
"""Below this level, no schedule took its zone from TZ."""


def hide_dotfiles(state: ClusterState) -> Iterator[Put]:
    """Set `hides_dotfiles` on each service that has routes.

    A leader of the previous release then hides the dotfiles of all routes too.
    """
    for service in state.services:
        if not service.hides_dotfiles and service.view.routes:
            yield Put(replace(service, hides_dotfiles=True), "routes hide dotfiles")


def label_services(state: ClusterState) -> Iterator[Put]:
    """Label the specs that services run, wait for, or can be rolled back to."""
    for service in state.services:
        if (labelled := _labelled_service(service)) != service:
            yield Put(labelled, "earlier default kept")
    for checkpoint in state.checkpoints:
        if (text := _labelled(checkpoint.spec, in_utc=False)) != checkpoint.spec:
            yield Put(replace(checkpoint, spec=text), "earlier default kept")


def label_releases(state: ClusterState) -> Iterator[Change]:
    """Label the specs of releases. This must run before the cluster's feature level is raised.

    A spec's ID is a hash of its content, so a labelled spec gets a new ID. Each release that has the old ID
    is updated, and the old spec is deleted.
    """
    all_in_utc = state.cluster is not None and state.cluster.feature_level < TZ_LEVEL
    jobs_in_utc = {service.name for service in state.services if _is_in_utc(service)}
    successors: dict[str, ReleaseSpec] = {}
    for spec in state.release_specs:
        in_utc = all_in_utc or spec.name in jobs_in_utc
        if spec.kind == "service" and (labels := _missing_in_release(spec, in_utc=in_utc)):
            successors[spec.id] = specs.with_labels(spec, labels)
    if not successors:
        return
    for spec in successors.values():
        if spec.id not in state.release_specs:
            yield Put(replace(spec, version=0), "earlier default kept")
    keys = {key: spec.id for key, spec in successors.items()}
    for release in state.releases:
        if (changed := _with_keys(release, keys)) != release:
            yield Put(changed, "earlier default kept")
    for key in successors:
        yield Delete("release-spec", key, "earlier default kept")


def _is_in_utc(service: Service) -> bool:
    """Return whether the service has a schedule that ignores the service's TZ variable."""
    return service.runs is not None and not service.runs.default_timezone and schedule_of(service) is not None


def _labelled_service(service: Service) -> Service:
    in_utc = _is_in_utc(service)
    held = service.held
    canary = service.canary
    return replace(
        service,
        spec=_labelled(service.spec, in_utc=in_utc),
        previous_spec=_labelled(service.previous_spec, in_utc=in_utc),
        held=held and replace(held, spec=_labelled(held.spec, in_utc=in_utc)),
        canary=canary and replace(canary, spec=_labelled(canary.spec, in_utc=in_utc)),
    )


def _labelled(text: str, *, in_utc: bool) -> str:
    if not text or not (labels := _missing(text, in_utc=in_utc)):
        return text
    raw = json.loads(text)
    return compact_json(raw | {"Labels": service_view(text).labels | labels})


def _missing(text: str, *, in_utc: bool) -> dict[str, str]:
    spec = service_view(text)
    defaults = (SOCKET, TIMEZONE) if in_utc else (SOCKET,)
    return {one.label: one.value for one in defaults if one.applies_to(spec) and not one.is_on(spec)}


@lru_cache(maxsize=20_000)
def _missing_in_release(spec: ReleaseSpec, *, in_utc: bool) -> dict[str, str]:
    """Return the labels that a release's spec lacks.

    The result is cached, because every Raft entry during an upgrade would otherwise decompress all releases.
    """
    return _missing(specs.text_of(spec), in_utc=in_utc)


def _with_keys(release: Release, keys: dict[str, str]) -> Release:
    return replace(
        release,
        specs=tuple(sorted(keys.get(key, key) for key in release.specs)),
        held={name: keys.get(key, key) for name, key in release.held.items()},
    )
