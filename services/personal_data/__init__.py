"""What is about people: sealed under a key for each of them, found by marks, shown on request, and forgotten for good."""
