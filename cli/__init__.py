"""The `tallystick` commands, in one package per command group.

`command_table` lists them, and `command_groups` imports only the one that is run. The packages'
`__init__` modules import nothing, so that wallet commands never load server code.
"""
