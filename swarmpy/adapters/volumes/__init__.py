"""The `Volumes` port, on the Docker Engine's volume API, GNU tar and rsync."""
