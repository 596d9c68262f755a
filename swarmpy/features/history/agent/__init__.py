"""What every node does to record and serve its history."""
