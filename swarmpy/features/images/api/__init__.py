"""Operations on pushed images that involve several nodes: push, list and prune."""
