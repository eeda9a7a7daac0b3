"""The `tallystick node invite`, `prepare` and `add-peer` commands, which connect a new node to the
other banks' nodes.
"""
