"""The leader's side of agent sessions: assignments, network tables, heartbeats and draining."""
