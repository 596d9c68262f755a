"""`swarmpy exec`, `cp` and `port-forward`: the commands that reach into a task on any node."""
