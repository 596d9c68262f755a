"""The `swarmpy swarm` commands and their top-level aliases."""
