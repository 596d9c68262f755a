"""Reads what services tell Traefik, caddy-docker-proxy and nginx-proxy; see docs/reference/proxy-labels.md.

The readers accept any input. What a route cannot express becomes a `Gap`, because it may be a protection.
"""
