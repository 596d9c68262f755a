"""The cluster label that lets the leader replace a task that stays ejected from its route."""

REPLACE_LABEL = "io.swarmpy.replace-ejected"
ON, OFF = "on", "off"
