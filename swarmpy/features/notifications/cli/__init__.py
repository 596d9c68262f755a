"""`swarmpy notify`: where the cluster reports its problems."""
