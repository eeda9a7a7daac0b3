"""`tallystick ledger backup` and `restore`: copy the certified ledger to a folder, and recreate a
node's ledger from that copy.
"""
