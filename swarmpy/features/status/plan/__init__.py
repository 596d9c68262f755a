"""What the overview reports, and what it advises."""
