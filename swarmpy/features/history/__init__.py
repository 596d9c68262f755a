"""History: the logs, figures and events that outlast their task and their node, stored outside Raft."""
