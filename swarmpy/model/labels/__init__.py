"""swarmpy's own service settings, which are labels: a parser for each, and their registry."""

ROUTES_LABEL = "io.swarmpy.routes"
"""Defined here so that a node without routes can look for the label without importing its parser."""
NAMESPACE_LABEL = "com.docker.stack.namespace"
"""Docker's label for the stack that an object belongs to."""
ONE_OFF_LABEL = "io.swarmpy.one-off"
"""Marks the container of a one-off command."""
