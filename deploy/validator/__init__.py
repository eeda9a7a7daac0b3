"""Backs up, recovers and replaces a party's node, and rotates its keys."""
