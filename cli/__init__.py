"""The `tallystick` commands, in one package per command group.

`wallet_commands` registers the commands that use a wallet, and `operator_commands` those that run
or maintain a server. The packages' `__init__` modules import nothing, so that wallet commands never
load server code.
"""
