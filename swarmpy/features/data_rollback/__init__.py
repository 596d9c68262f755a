"""Returns a stack or a service to a snapshot, with its code; see docs/design/data-rollback.md."""
