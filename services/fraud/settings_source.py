"""Keeps a running service's feature settings up to date with the bank's customers file."""

import asyncio
import re
from contextlib import suppress
from typing import Final

import structlog

from tallystick.common.errors import OperationalError
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.configured_data import load_feature_settings
from tallystick.services.fraud.settings_log import SETTINGS_FILE, SettingsLog
from tallystick.services.fraud.shared_files import merge_log, read_file_sizes
from tallystick.services.sql.connections import Database

CUSTOMERS_POLL_S: Final = 10.0
"""Interval at which the customers file is checked for changes."""

log = structlog.get_logger("fraud")


class SettingsSource:
    """Shares the settings log with the other instances. Only the active one adds to it."""

    def __init__(self, config: FraudConfig, books: Books, settings_log: SettingsLog) -> None:
        """Load the configured settings. Raise `OperationalError` if they are invalid."""
        self._config, self._books, self.log = config, books, settings_log
        self._stamp = self._read_file_stamp()
        self._configured = load_feature_settings(config, books)
        self.is_recorded = False
        """Whether the stored log is known to end with the configured settings."""

    async def synchronize(self, database: Database) -> None:
        """Merge the log with the database's. Raise `LogConflict` if they have diverged."""
        if (await database.read(read_file_sizes)).get(SETTINGS_FILE, 0) != len(self.log.content):
            self.log.extend(
                await database.write_durably(merge_log, SETTINGS_FILE, self.log.content)
            )

    async def record(self, database: Database, scored_until: int) -> None:
        """Make the configured settings apply after a position, unless they already do."""
        if not self.is_recorded:
            settings = self._configured
            self.log.record(settings, scored_until)
            await self.synchronize(database)
            self.is_recorded = settings is self._configured

    async def watch_customers_file(self) -> None:
        """Reload the customers file whenever it changes, until cancelled."""
        while self._config.customers is not None:
            await asyncio.sleep(CUSTOMERS_POLL_S)
            await self.reload()

    async def reload(self) -> None:
        """Apply the customers file if it has changed. An invalid file is logged and ignored."""
        if (stamp := self._read_file_stamp()) == self._stamp:
            return
        self._stamp = stamp
        try:
            settings = await asyncio.to_thread(load_feature_settings, self._config, self._books)
            self._configured, self.is_recorded = settings, False
        except OperationalError as error:
            reason = re.sub(
                r"(?s)(: \w+ \d+): .*", r"\1 is invalid", str(error)
            )  # without its cells
            log.error("the previous customers file stays in use", why=reason)

    def _read_file_stamp(self) -> tuple[int, int, int] | None:
        if self._config.customers is not None:
            with suppress(OSError):  # reading the file reports the error
                status = self._config.customers.stat()
                return status.st_ino, status.st_mtime_ns, status.st_size
        return None
