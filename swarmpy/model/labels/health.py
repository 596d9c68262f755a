"""The cluster label that lets the leader decide when a task that fails its health check is stopped."""

GRACE_LABEL = "io.swarmpy.health-grace"
ON, OFF = "on", "off"
