"""Checks that the `audit` extra is installed before a command imports it."""

from importlib.util import find_spec

from tallystick.cli.operator_support.output import fail
from tallystick.common.install_hint import pip_install_command


def require_module(module: str, command: str) -> None:
    """Exit with installation instructions if `module` is not installed."""
    if find_spec(module) is None:
        install = pip_install_command("audit")
        fail(f"`tallystick audit {command}` needs {module}. Install it with: {install}")
