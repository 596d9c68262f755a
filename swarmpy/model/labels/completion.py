"""The label of a service whose Compose file leaves open whether it runs once or stays up."""

LABEL = "io.swarmpy.may-complete"
"""Set by a deployment; see plan/orchestrator/completion.py."""
