"""Remembers the image of a stack's removed service for as long as the service's data is on record.

A database that is deployed again must be able to read that data, whatever its tag means by then.
"""

from msgspec.structs import replace

from swarmpy.model.images import pinned_id, pushed_id
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import BindSource, Service, Volume, VolumeUser
from swarmpy.plan.levels import gate_is_open
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def remember(state: ClusterState, service: Service) -> list[Put]:
    """Return the changes that go with the service's removal. Only a registry's digest is remembered."""
    if NAMESPACE_LABEL not in service.view.labels or service.view.is_job or not gate_is_open(state):
        return []
    container = service.view.task_template.container
    changes = []
    for record in _records(state, service.name):
        others = {user.service for user in record.users} - {service.name}
        images = {name: image for name, image in record.last_images.items() if name in others}
        if pinned_id(container.image) and not pushed_id(container):
            images[service.name] = container.image
        if images != record.last_images:
            changes.append(Put(replace(record, last_images=images), f"service {service.name} was removed"))
    return changes


def find(state: ClusterState, name: str) -> str:
    """Return the image with which a removed service has left data, or ""."""
    return next((one.last_images[name] for one in _records(state, name) if name in one.last_images), "")


def _records(state: ClusterState, name: str) -> list[Volume | BindSource]:
    user = VolumeUser(name, 1)
    records: list[Volume | BindSource] = [*state.volumes_of(user), *state.bind_sources]
    return [record for record in records if user in record.users]
