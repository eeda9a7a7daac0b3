"""The request header in which a client states the newest protocol level that it understands.

Servers record it to warn before a protocol upgrade. A confidential network also refuses state reads
from an SDK that states none, because such an SDK cannot verify signed records.
"""

from typing import Final

LEVEL_HEADER: Final = "Tallystick-Level"

CLIENT_LEVEL: Final = 10
"""The newest protocol level whose transactions, outcomes and reasons this release can read."""

LEVEL_HEADERS: Final = {LEVEL_HEADER: str(CLIENT_LEVEL)}
"""The headers that every client of this release sends to nodes and to the books service."""
