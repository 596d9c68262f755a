"""The restic program, and consistent copies of volumes in use."""
