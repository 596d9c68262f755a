"""The reconciliation pipeline: the order of the planners, and their incremental evaluation."""
