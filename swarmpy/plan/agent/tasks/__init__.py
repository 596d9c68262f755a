"""Planners for a node's tasks: lifecycle, container configuration, mounts and readiness."""
