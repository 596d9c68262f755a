"""Why a service, task, drain or release is in its present state."""
