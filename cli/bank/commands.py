"""The `tallystick bank` group. `command_table` lists its commands, so that `bank run` loads no
wallet.
"""

from tallystick.cli.command_groups import top_level_group

app = top_level_group("bank")
