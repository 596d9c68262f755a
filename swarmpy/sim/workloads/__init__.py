"""Random client and operator workloads for the cluster scenario."""
