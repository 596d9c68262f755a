"""The cluster label that isolates the tasks on the ingress network from each other."""

ISOLATION_LABEL = "io.swarmpy.ingress-isolation"
ON, OFF = "on", "off"
