"""Personal data: the payee directory, users' own records, and erasure."""
