"""Assembles the complete `tallystick` command for tests that invoke it in-process."""

from tallystick.__main__ import _register_node_commands, app
from tallystick.cli.wallet_commands import register_commands


def mount_all_commands() -> None:
    """Register the wallet and node commands, unless an earlier test in this process already did."""
    if not app.registered_groups:
        register_commands(app)
        _register_node_commands()
