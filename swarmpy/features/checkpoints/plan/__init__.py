"""When a checkpoint is taken, put back and given up."""
