"""The node lifecycle: creating or joining a cluster, running as a worker or manager, and leaving."""
