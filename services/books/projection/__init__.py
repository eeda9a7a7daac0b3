"""Projects certified blocks into the tables of one generation. The entry point is `BlockWriter`."""
