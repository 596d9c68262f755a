"""Checkpoints: copies of volumes that undo a failed migration. See docs/design/checkpoints.md."""
