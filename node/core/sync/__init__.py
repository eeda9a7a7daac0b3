"""Exchanges blocks, snapshots, checkpoints and evidence with other nodes, and serves reads from the
certified ledger.
"""
