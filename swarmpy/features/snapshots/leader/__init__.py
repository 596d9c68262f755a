"""The leader's part in snapshots. Its modules are imported once snapshots are configured."""
