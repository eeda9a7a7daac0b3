"""Starts to compress stored messages once no release that cannot read them can use the store."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.database.queries.active_limits import get_protocol_level
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.session_monitor import is_earlier_release_connected

PROTOCOL_LEVEL: Final = 10
"""The first level that release 0.5.0 cannot run. Until then, a bank may roll back to it."""
FEATURE_LEVEL: Final = 2
CHECK_INTERVAL_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class CompressionSwitch:
    """Sets `Vault.should_compress` in one instance of the gateway."""

    books: Books
    vault: Vault

    async def run(self) -> None:
        """Follow the protocol level and the connected releases until cancelled."""
        while True:
            with suppress(OperationalError, Refused):  # the gateway's monitor reports these
                self.vault.should_compress = await self.books.run_query(can_compress)
            await asyncio.sleep(CHECK_INTERVAL_S)


def can_compress(snapshot: ReadSnapshot) -> bool:
    if get_protocol_level(snapshot) < PROTOCOL_LEVEL:
        return False
    return not is_earlier_release_connected(snapshot.connection, FEATURE_LEVEL)
