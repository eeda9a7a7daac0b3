"""The protocol level that code which writes to the ledger assumes.

Code that reads history knows every level. The SDK, the services and `bank setup` refuse or wait
below this one, all with the same sentence.
"""

from typing import Final

REQUIRED_LEVEL: Final = 10


def describe_required_upgrade(level: int) -> str:
    """Return the problem and its remedy for a network at `level`, below `REQUIRED_LEVEL`."""
    return (
        f"the network is at protocol level {level}, but this release needs level {REQUIRED_LEVEL}; "
        "the governor must run `tallystick network level raise --latest`"
    )
