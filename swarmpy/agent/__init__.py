"""The node agent: manager session, task containers and node networking.

These modules do the I/O; the decisions are made in `plan.agent`.
"""
