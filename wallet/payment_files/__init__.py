"""Pays each line of a payment file at most once. Start with `loader` and `sender`.

`core.payment_file` parses the file.
"""
