"""A repository and its credentials in a request body."""

from typing import Any

from swarmpy.api import request as body
from swarmpy.api.errors import HttpError
from swarmpy.model import restic
from swarmpy.model.objects import Repository


def parse_repository(raw: dict[str, Any]) -> Repository:
    """Return the repository whose fields are in `raw`. Raises HttpError 400, which quotes no credential."""
    repository = body.convert(Repository, {"location": "", "password": ""} | raw)
    try:
        restic.check_repository(
            repository.location,
            repository.password,
            repository.env,
            ssh_key=repository.ssh_key,
            known_hosts=repository.known_hosts,
        )
    except ValueError as error:
        raise HttpError(400, str(error)) from None
    return repository
