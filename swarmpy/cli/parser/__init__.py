"""Command-line parsing: command definitions, flag syntax, value parsers, help and completion."""
