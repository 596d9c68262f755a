"""A backup that version 0.2.0 wrote, and its passphrase."""

from pathlib import Path

SAMPLE = Path(__file__).with_name("0.2.0.backup")
"""Written by version 0.2.0 from a simulated cluster. Every later version must open it: never regenerate it."""
PASSPHRASE = "correct horse battery"
