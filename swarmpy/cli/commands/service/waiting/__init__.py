"""What commands show while they wait for services to converge."""
