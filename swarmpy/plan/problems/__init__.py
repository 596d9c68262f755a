"""What needs an operator's attention. The dashboard, `doctor --cluster` and notifications all read this."""
