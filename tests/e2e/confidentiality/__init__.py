"""A package, so that its modules can share a network that stops after the last of them."""
