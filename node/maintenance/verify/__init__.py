"""`tallystick ledger verify` and `compare`: check that every stored row follows from certified
blocks, and find where two ledgers differ.
"""
