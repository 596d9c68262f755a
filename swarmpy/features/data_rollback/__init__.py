"""`stack rollback --data`: returns a stack's code and its data together; see docs/design/snapshots.md."""
