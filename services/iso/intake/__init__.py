"""Reads message files and requests into the store, accepting or rejecting each file as a whole."""
