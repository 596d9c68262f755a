"""Durable storage for the Raft log: the journal, snapshots and their encrypted, checksummed frames."""
