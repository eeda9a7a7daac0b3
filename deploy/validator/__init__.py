"""Backs up, verifies, prunes, recovers and replaces a party's node, and rotates its keys."""
