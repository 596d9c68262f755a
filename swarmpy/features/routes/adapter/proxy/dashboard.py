"""Rendering of the backend for the dashboard's host. Pure.

It is the same on every node. Only a manager has the host's key and the web server's socket, so any other node
answers 421, which also tells a browser not to reuse that connection for the host.
"""

from collections.abc import Iterator

from swarmpy.features.routes.adapter.proxy.backends import NO_STORE, allow_rules
from swarmpy.features.routes.adapter.proxy.syntax import TLS, page, word
from swarmpy.model.haproxy import DASHBOARD_SOCKET
from swarmpy.model.labels.routes import Settings

BACKEND = "dashboard"
MAX_CONNECTIONS = 4000


def render(settings: Settings) -> Iterator[str]:
    """Yield the section, if there is a dashboard. The web server gets only whole, small requests."""
    if (route := settings.dashboard_route) is None:
        return
    yield f"backend {BACKEND}"
    yield " timeout server 20m"  # a repository of snapshots gets ten to answer
    yield " timeout tunnel 1h"
    yield " http-request set-log-level silent"  # a path may have the text of a search
    yield from allow_rules(route)
    location = settings.origin(word(route.host), secure=True)
    yield f" http-request redirect code 308 location {location}/ unless {TLS}"
    elsewhere = page(421, "Not served here", "This machine is not a running manager.")
    yield f"{elsewhere} {NO_STORE} if {{ nbsrv({BACKEND}) eq 0 }}"
    yield " http-request deny deny_status 413 if { var(txn.upload) -m found }"
    yield " http-request wait-for-body time 10s if !METH_GET"
    yield " http-response set-header Strict-Transport-Security max-age=31536000"
    yield " http-response del-header Server"
    yield f" server web unix@{DASHBOARD_SOCKET} maxconn {MAX_CONNECTIONS} check inter 1s rise 1 fall 1"
