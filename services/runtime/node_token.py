"""Reads the credentials with which a service calls the nodes."""

from pathlib import Path
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.app_token import AppToken

TOKEN_BYTES_MAX: Final = 16 * 1024


def read_token(path: Path) -> str | AppToken:
    """Read an access token from a file, or client credentials for obtaining one from a TOML file.

    Raises `OperationalError` if the file is unreadable or invalid.
    """
    if path.suffix == ".toml":
        try:
            return AppToken.load(path)
        except BadFile as error:
            raise OperationalError(error.message) from None
    try:
        with path.open("rb") as file:
            token = file.read(TOKEN_BYTES_MAX).decode("ascii").strip()
    except OSError as error:
        raise OperationalError(f"cannot read the token {path}: {error.strerror}") from None
    except ValueError:
        token = ""
    if not token or len(token.split()) != 1:
        raise OperationalError(
            f"{path} does not contain a token; create one with `tallystick network token`"
        )
    return token
