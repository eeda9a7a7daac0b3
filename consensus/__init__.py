"""Consensus engines that decide the order of blocks.

`consensus.engine_api` defines the events and effects that all engines share. `consensus.pbft` and
`consensus.raft` are the engines. `consensus.accountability` prevents a validator from signing two
conflicting statements. Engines treat blocks as opaque bytes and know nothing about payments or
client keys.
"""
