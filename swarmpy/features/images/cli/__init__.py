"""`swarmpy image`: images that the cluster distributes itself, and the builds of `stack deploy --build`."""
