"""The memory guard: ends the build or task that is about to exhaust its node's memory."""
