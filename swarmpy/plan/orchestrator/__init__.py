"""What becomes of a service's tasks: how many, on which slots, replaced when."""
