"""The history's files, and the sources that fill them."""
