"""When a snapshot is due, what it holds, what retention removes, and where volumes are restored."""
