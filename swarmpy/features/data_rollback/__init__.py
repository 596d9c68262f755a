"""`stack rollback --data`: returns code and data together; see docs/design/data-rollback.md."""
