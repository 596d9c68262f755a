"""Finds the route that would serve a user's URL or HOST[/PATH]."""

import re

from swarmpy.model.labels.routes import best_host
from swarmpy.plan.lookup.routes import ServiceRoute, cluster_routes
from swarmpy.state.cluster_state import ClusterState

_URL = re.compile(r"(?:https?://)?([^/:?#]*)(?::[0-9]*)?([^?#]*)", re.IGNORECASE)


def route_for(state: ClusterState, reference: str) -> ServiceRoute | None:
    """Match as the proxies do: an exact host before a wildcard, and then the longest path."""
    found = _URL.match(reference)
    assert found is not None, "the pattern matches any text"
    host = found[1].lower().removesuffix(".")
    path = f"{found[2]}/"
    routes = cluster_routes(state)
    best = best_host(host, {one.route.host for one in routes})
    of_host = [one for one in routes if one.route.host == best]
    matching = (one for one in of_host if one.route.covers(path))
    return max(matching, key=lambda one: len(one.route.path), default=None)
