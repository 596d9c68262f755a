"""The Raft consensus core, without I/O.

A chain of subclasses of pysyncobj's `SyncObj`, one per concern: `CoreState`, `Election`, `Replication`,
`SnapshotTransfer`, `ReadIndexing` and `Core`.
"""
