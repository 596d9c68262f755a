"""Admits a new service to get the warnings about its spec."""

from swarmpy.model.commands import CreateService
from swarmpy.plan.admission import service


def create(stage, text):
    return service.create(stage.now, stage.state, CreateService(id="new", spec=text))[1].warnings
