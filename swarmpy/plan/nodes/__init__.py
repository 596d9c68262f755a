"""Node status, failure detection and duplicate identities."""
