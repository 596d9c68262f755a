"""Why a service, task or drain is in its present state."""
