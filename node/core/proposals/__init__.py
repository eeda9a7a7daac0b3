"""Block proposals: building our own, validating other validators', and detecting a leader that
censors a bank.
"""
