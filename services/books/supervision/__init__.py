"""The supervisor's overview of the network, and its review statistics."""
