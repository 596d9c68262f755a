"""Cluster membership on the leader: joins, certificates, node roles and Raft members."""
