"""The leader's part in snapshots and restores. Only `watch` is imported before there is work."""
