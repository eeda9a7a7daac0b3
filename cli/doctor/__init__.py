"""The `tallystick doctor` command, which checks a machine and a node's files and reports what the
operator should fix.
"""
