"""What every manager does for the history."""
