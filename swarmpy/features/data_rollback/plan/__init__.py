"""Which data a rollback returns to, and the admission of its phases."""
