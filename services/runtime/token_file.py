"""A bearer token in a file that the operator may replace while a service runs."""

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.secret_file import read_secret_text

REREAD_S: Final = 10.0
"""How long a token is used before the file is read again, unless a node refuses it."""


class TokenFile(AppToken):
    """A renewable token whose source is a file instead of an identity provider."""

    def __init__(self, path: Path) -> None:
        """Read the file. Raises `BadFile` if it cannot be read."""
        super().__init__(issuer=str(path), client="")
        self._path = path
        self._token = read_secret_text(path).strip()
        self._last_read_s = time.monotonic()

    async def current(self) -> str:
        """Return the file's token, or the previous one while the file is missing or empty."""
        if time.monotonic() - self._last_read_s >= REREAD_S:
            self._last_read_s = time.monotonic()
            with suppress(BadFile):
                self._token = read_secret_text(self._path).strip() or self._token
        return self._token

    def refused(self, token: str) -> None:
        """Handle a rejected token: make the next request read the token file again."""
        self._last_read_s = float("-inf")
