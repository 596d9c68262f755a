"""`swarmpy context`: the clusters that this user's CLI remembers."""
