"""What makes a copy of a stack refer to its own parts: the rules of previews and clones."""
