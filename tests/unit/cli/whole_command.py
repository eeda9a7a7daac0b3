"""Assembles the complete `tallystick` command for tests that invoke it in-process."""

from tallystick.__main__ import _mount_node, app
from tallystick.wallet.cli import mount


def have_whole_command() -> None:
    """Register the wallet and node commands, unless an earlier test in this process already did."""
    if not app.registered_groups:
        mount(app)
        _mount_node()
