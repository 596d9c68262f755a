"""Top-level commands that belong to no group, such as `info`, `explain`, `doctor` and `install`."""
