"""Authorization: what viewers and deployers may see and change. Whatever has no rule here is denied."""
