"""The cluster label that lets nodes kill a task that is about to exhaust their memory."""

GUARD_LABEL = "io.swarmpy.memory-guard"
ON, OFF = "on", "off"
