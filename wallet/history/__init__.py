"""Client for the books service: account history, statements and payment streams."""
