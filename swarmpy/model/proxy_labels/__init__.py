"""Reads what services tell Traefik, caddy-docker-proxy and nginx-proxy; see docs/reference/proxy-labels.md.

The readers accept any input. A setting that a route cannot express is recorded as a `Gap` and not dropped,
because it may be a protection.
"""
