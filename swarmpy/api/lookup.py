"""Object lookup by ID or name. Raises HttpError 404 if nothing matches and 400 if the match is ambiguous."""

from swarmpy.api.errors import plain_errors
from swarmpy.plan.lookup import references

find = plain_errors()(references.find)
service = plain_errors()(references.service)
network = plain_errors()(references.network)
node = plain_errors()(references.node)
node_to_remove = plain_errors()(references.node_to_remove)
task = plain_errors()(references.task)
