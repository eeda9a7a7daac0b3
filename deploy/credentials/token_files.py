"""Warns before a party's own tokens expire, because it may run no service that does."""

from datetime import UTC, datetime
from pathlib import Path
from shlex import quote
from typing import Final

import typer

from tallystick.common.clock import unix_ms
from tallystick.common.fallback_tokens import read_unverified_claims
from tallystick.common.time_units import DAY_S

_WARNING_S: Final = 90 * DAY_S


def warn_before_expiry(path: Path, token: str) -> None:
    """Print the remedy if a token from `network launch`, which has no `jti`, expires soon."""
    claims, folder = read_unverified_claims(token), path.absolute().parent.parent
    expires_s = claims.get("exp")
    if "jti" in claims or not isinstance(expires_s, int):
        return
    if 0 < expires_s - unix_ms() // 1_000 < _WARNING_S and (folder / "party.json").exists():
        is_set_up = (folder / "setup-state.json").exists()
        command = "bank setup" if is_set_up else "network rotate-issuer --folder"
        typer.echo(
            f"warning: {path} expires on {datetime.fromtimestamp(expires_s, UTC).date()}. "
            f"Renew it with `tallystick {command} {quote(str(folder))}`.",
            err=True,
        )
