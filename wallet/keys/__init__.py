"""Signers and encrypted key files."""
