"""What both ends of a stream between a manager and a node share."""
