"""Personal data: encryption with a key per data subject, search, access requests and erasure."""
