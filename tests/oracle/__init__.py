"""Generated projects live under the real Compose and under swarmpy, and must observe the same."""
