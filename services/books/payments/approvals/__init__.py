"""Approvals: transactions that one person prepares and others sign or decline.

The forms use this package, so its pages, which use the forms, are in `payments.approval_pages`.
"""
