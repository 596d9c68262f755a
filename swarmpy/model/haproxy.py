"""Which HAProxy can serve routes. The daemon and `swarmpy doctor` both look for it."""

import re

REQUIREMENT = "HAProxy 2.6 or later"
DASHBOARD_SOCKET = "/run/swarmpy-dashboard/web.sock"
"""Where a manager's proxy reaches the dashboard's web server."""
SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin"


def is_suitable(version_output: str) -> bool:
    """Return whether the output of `haproxy -v` meets REQUIREMENT."""
    match = re.search(r"version (\d+)\.(\d+)", version_output)
    return match is not None and (int(match[1]), int(match[2])) >= (2, 6)
