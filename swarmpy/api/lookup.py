"""What a request's path or filter refers to. HttpError: 404 where it is nothing, 400 where it may be several.

What does not belong here: how a reference finds an object (plan/references.py), lists and their filters.
"""

from __future__ import annotations

from swarmpy.api.errors import plain_errors
from swarmpy.plan import references

find = plain_errors()(references.find)
service = plain_errors()(references.service)
network = plain_errors()(references.network)
node = plain_errors()(references.node)
task = plain_errors()(references.task)
