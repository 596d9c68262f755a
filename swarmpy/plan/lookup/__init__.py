"""Resolution of users' references to objects and tasks."""
