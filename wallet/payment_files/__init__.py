"""Prevents a line of a payment file from being paid twice: journals, results and id lookups.

`core.payment_file` parses the file.
"""
