"""Connects a new node, or a hosted bank, to the other banks' nodes."""
