"""Approvals: transactions that one person prepares and others sign or decline."""
