"""What a request's path or filter refers to. HttpError: 404 where it is nothing, 400 where it may be several.

What does not belong here: how a reference finds an object (plan/references.py), lists and their filters.
"""

from __future__ import annotations

from swarmpy.api.errors import plain
from swarmpy.plan import references

find = plain()(references.find)
service = plain()(references.service)
network = plain()(references.network)
node = plain()(references.node)
task = plain()(references.task)
