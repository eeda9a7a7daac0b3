"""The `tallystick node` and `tallystick observer` commands, and the commands that query a running
node.
"""
