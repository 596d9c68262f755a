"""What the leader does for the history."""
