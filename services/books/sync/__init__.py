"""How blocks come to the books: asked of nodes, checked against the certificates, kept for ever."""
