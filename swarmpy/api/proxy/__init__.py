"""Proxying to the Docker Engine: connection routing, request rewriting and the read-only API."""
