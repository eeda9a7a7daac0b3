"""Lists the banks that can be verified offline: the founders, and those with admission receipts."""

from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import Genesis


def list_known_banks(genesis: Genesis) -> Banks:
    """Return the banks that are known without asking a server."""
    return Banks.of(genesis)
