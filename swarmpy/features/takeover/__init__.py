"""Take-overs: a new stack replaces a running Compose project, on its data. See docs/design/take-over.md."""
