"""Optional parts of the cluster scenario's workload. Each is a client and the checker of what it was told."""
