"""Account statements, their exports and their proofs."""
