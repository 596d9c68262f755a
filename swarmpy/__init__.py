"""swarmpy: a Swarm-compatible container orchestrator."""

__version__ = "0.10.0"
