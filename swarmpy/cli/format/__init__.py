"""Output formatting: tables, --format templates, --pretty and human-readable values."""
