"""Keeps a running service's feature settings up to date with the bank's customers file."""

import asyncio
from contextlib import suppress
from typing import Final

import structlog

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database.read_snapshot import Books
from tallystick.services.fraud.config import FraudConfig, load_feature_settings
from tallystick.services.fraud.score_recorder import ResultBuffer
from tallystick.services.fraud.settings_log import SettingsLog

CUSTOMERS_POLL_S: Final = 10.0
"""Interval at which the customers file is checked for changes."""

log = structlog.get_logger("fraud")


class SettingsSource:
    """Records the configured settings in the log, at start and when the customers file changes."""

    def __init__(self, config: FraudConfig, books: Books, results: ResultBuffer) -> None:
        """Load and record the settings. Raise `OperationalError` if they are invalid."""
        self._config, self._books, self._results = config, books, results
        self._stamp = self._read_file_stamp()
        self.log = SettingsLog(config.settings_log)
        self.log.record(load_feature_settings(config, books), results.until)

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
            self.log.record(settings, self._results.until)
        except OperationalError as error:
            log.error("the previous customers file stays in use", why=str(error))

    def _read_file_stamp(self) -> tuple[int, int, int] | None:
        if self._config.customers is not None:
            with suppress(OSError):  # reading the file reports the error
                status = self._config.customers.stat()
                return status.st_ino, status.st_mtime_ns, status.st_size
        return None
