"""Warns about expiring certificates and tokens, through a metric and through log entries 90, 30 and
7 days in advance.

Nodes, wallets and the books service authenticate each other by key and ignore certificate dates,
but browsers, proxies and Prometheus enforce them. An expired token is rejected everywhere.
`node.api.credential_expiry` and `services.books.app.http_server` list the files that each server
uses.
"""

import asyncio
import base64
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

import msgspec
import structlog
from cryptography import x509
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from tallystick.common.time_units import DAY_S

WARNING_DAYS: Final = (90, 30, 7, 0)
"""Days before expiry at which a warning is logged; 0 means expired. Some banks need weeks to obtain
a CA-issued certificate.
"""
CHECK_INTERVAL_S: Final = 600.0
"""Interval between file checks. The alert for a renewed credential clears within this time."""
FILE_BYTES_MAX: Final = 64 * 1024

log = structlog.get_logger("expiry")


class CredentialKind(StrEnum):
    CERTIFICATE = "certificate"
    """The certificate of this server or of another server."""
    CLIENT = "client certificate"
    """The certificate of a client that may connect to this server."""
    TOKEN = "token"  # noqa: S105  # a word
    """An access token that this server presents to other servers."""


_REMEDIES: Final = {
    CredentialKind.CERTIFICATE: "its owner runs `tallystick network renew-certificate`",
    CredentialKind.CLIENT: "issue a new certificate for the same key, and update `principals`",
    CredentialKind.TOKEN: "run `tallystick bank setup`, or without a bank.toml, `network rotate-issuer`",
}


@dataclass(frozen=True, slots=True)
class Expiry:
    """A credential and its expiry time, in seconds since the Unix epoch."""

    kind: CredentialKind
    name: str
    """The credential's owner."""
    expires_s: int

    def describe(self, now_s: float) -> str:
        """Return a description such as "the certificate of bank-a expires in 29 days"."""
        remaining_s = self.expires_s - now_s
        if remaining_s <= 0:
            return f"the {self.kind} of {self.name} has expired"
        days = int(remaining_s // DAY_S)
        return f"the {self.kind} of {self.name} expires in {days} day{'' if days == 1 else 's'}"

    def count_due_warnings(self, now_s: float) -> int:
        """Return how many of the expiry warnings (90, 30 and 7 days ahead) are due."""
        return sum(1 for days in WARNING_DAYS if self.expires_s - now_s <= days * DAY_S)


def certificate_expiry(pem: bytes) -> int:
    """Return the expiry time of a PEM certificate as a Unix timestamp. Raises `ValueError` if the
    certificate is invalid.
    """
    return int(x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp())


def token_expiry(token: bytes) -> int:
    """Return a JWT's `exp` claim without verifying the signature, which is the recipient's job.
    Raises `ValueError` if the claim is missing.
    """
    parts = token.strip().split(b".")
    if len(parts) != 3:
        raise ValueError("token is not a JWT")
    claims = msgspec.json.decode(base64.urlsafe_b64decode(parts[1] + b"=="))
    expires_at = claims.get("exp") if isinstance(claims, dict) else None
    if not isinstance(expires_at, int | float) or isinstance(expires_at, bool):
        raise ValueError("token has no valid exp claim")
    return int(expires_at)


def read_expiry(
    kind: CredentialKind, name: str, path: Path, parse_expiry: Callable[[bytes], int] | None = None
) -> Iterator[Expiry]:
    """Yield the expiry of the credential in a file, or nothing if the file is unreadable or
    invalid.

    The code that uses the file reports such errors. `parse_expiry` overrides the default parser for
    `kind`.
    """
    if parse_expiry is None:
        parse_expiry = token_expiry if kind is CredentialKind.TOKEN else certificate_expiry
    try:
        with path.open("rb") as file:
            yield Expiry(kind, name, parse_expiry(file.read(FILE_BYTES_MAX)))
    except (OSError, ValueError, OverflowError):  # msgspec's and binascii's errors are ValueErrors
        return


class ExpiryMonitor(Collector):
    """Periodically checks a server's certificates and tokens, and exports their expiry times."""

    def __init__(
        self, find_expiries: Callable[[], Iterable[Expiry]], now_s: Callable[[], float] = time.time
    ) -> None:
        """`find_expiries` reads the credential files and is called on a worker thread."""
        self._find_expiries = find_expiries
        self._now_s = now_s
        self._expiries: tuple[Expiry, ...] = ()
        self._warning_counts: dict[tuple[CredentialKind, str], int] = {}

    def check(self) -> None:
        """Read the credential files, and warn about each that has crossed a new threshold."""
        self._expiries = tuple(self._find_expiries())
        now_s = self._now_s()
        warning_counts = {}
        for expiry in self._expiries:
            key = (expiry.kind, expiry.name)
            due_count = expiry.count_due_warnings(now_s)
            warning_counts[key] = due_count
            if due_count > self._warning_counts.get(key, 0):
                log.warning(
                    "expires",
                    what=expiry.describe(now_s),
                    at=expiry.expires_s,
                    remedy=_REMEDIES[expiry.kind],
                )
        self._warning_counts = warning_counts

    async def watch(self) -> None:
        """Check the credentials periodically until cancelled."""
        while True:
            try:
                await asyncio.to_thread(self.check)
            except Exception:  # one malformed file must not stop future checks
                log.exception("expiry not looked at")
            await asyncio.sleep(CHECK_INTERVAL_S)

    def describe(self) -> Iterator[GaugeMetricFamily]:
        """Return no metric descriptions, so that Prometheus registration does not trigger a
        collection.

        No credential file has been read at that point.
        """
        return iter(())

    def collect(self) -> Iterator[GaugeMetricFamily]:
        family = GaugeMetricFamily(
            "tallystick_expires_seconds",
            "Expiry time of a certificate or token, as a Unix timestamp.",
            labels=["kind", "name"],
        )
        earliest_expiries: dict[tuple[str, str], int] = {}
        for expiry in self._expiries:
            key = expiry.kind.value, expiry.name
            earliest_expiries[key] = min(
                expiry.expires_s, earliest_expiries.get(key, expiry.expires_s)
            )
        for labels, expires_s in earliest_expiries.items():
            family.add_metric(labels, expires_s)
        yield family
