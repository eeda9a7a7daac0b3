"""Holds the credentials of clients, from files that are read again when they change: a token issuer's keys, the list of issuers that are
asked for theirs, and the list of client certificates.

Decided here: when a file counts as changed. A changed file that cannot be used has no effect: the earlier version
still counts, the log says why, and a metric stays at 0 until the file is corrected. Not here: the content of the
files (`server.auth.jwks`, `issuers`, `server.http.access_control`), and when an issuer is asked (`server.auth.oidc_discovery`).
"""

import asyncio
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, TypeAlias

import structlog
from prometheus_client import CollectorRegistry, Gauge

from tallystick.network.wire.errors import OperationalError
from tallystick.server.auth.identity_providers import IssuerEntry, load_issuers
from tallystick.server.auth.jwks import IssuerKey, load_jwks
from tallystick.server.auth.oidc_discovery import FoundKeys, Issuers
from tallystick.server.auth.tls import list_clients, server_context
from tallystick.server.auth.tokens import Principal, Tokens
from tallystick.server.http.access_control import CertifiedPrincipal, Gate, load_principals

LOOK_S: Final = 2.0
"""Seconds between two checks of the files, each of which takes two calls of the operating system."""

KEPT: Final = "issuer-keys"
"""Folder for the keys of issuers that were last found, in a folder that the process may write."""

Mark: TypeAlias = tuple[int, int, int] | None
"""Tells two versions of a file apart: inode, size, and time of the last change, also of its rights. None if there is
no file."""

log = structlog.get_logger("tallystick.api")


class Credentials:
    """The credentials of one node's clients. `tokens` and `certified` are used by the `Gate`, and always hold what
    is valid now."""

    def __init__(
        self,
        jwks: Path | None,
        principals: Path | None,
        audience: str,
        now_ms: Callable[[], int],
        registry: CollectorRegistry,
        issuers: Path | None = None,
        own: Path | None = None,
    ) -> None:
        """Read the files; no issuer is asked yet. `own`: this process's own folder, where it keeps the keys that it finds; None: the list's.
        Raises `OperationalError` naming the file that cannot be used, and why."""
        self._jwks, self._principals, self._list = jwks, principals, issuers
        self._context: ssl.SSLContext | None = None
        named = (jwks, principals, issuers)
        self._marks = {path: _mark(path) for path in named if path is not None}
        self._faults: dict[Path, str] = {}
        """The fault of each unusable file that has been logged."""
        self._usable = Gauge(
            "tallystick_credentials_usable",
            "1 while the file, as it is now, can be used; 0: an earlier version of it counts.",
            ["file"],
            registry=registry,
        )
        try:
            keys = None if jwks is None else _issuer_keys(jwks)
            listed = () if principals is None else load_principals(principals)
            entries = () if issuers is None else load_issuers(issuers)
            authorities = _authorities(entries)
        except OSError as error:
            raise OperationalError(f"{error.filename}: {error.strerror}") from None
        except ValueError as error:
            raise OperationalError(str(error)) from None
        for path in self._marks:
            self._usable.labels(path.name).set(1)
        self.issuers: dict[str, FoundKeys] = {}
        """Those that are asked for their keys, by address."""
        self._found: Issuers | None = None
        if issuers is not None:
            self._found = Issuers((own or issuers.parent) / KEPT, self._forget, registry)
            self.issuers = self._found.by_address
        self.tokens: Tokens | None = None
        if keys is not None or issuers is not None:
            self.tokens = Tokens(keys or {}, audience, now_ms, issuers=self.issuers)
        if self._found is not None:
            self._found.take(entries)
        self.certified: dict[bytes, Principal] = {each.key_hash: each.principal for each in listed}
        self._listed = {each.certificate_pem for each in listed} | authorities

    def gate(self, metrics_open_on_loopback: bool = False) -> Gate:
        """Return what finds the principal of a request by these credentials."""
        return Gate(self.tokens, self.certified, metrics_open_on_loopback, self.issuers)

    def context(self, certificate: Path, key: Path) -> ssl.SSLContext:
        """Return the TLS context of the node's API. Clients listed later are added to it."""
        self._context = server_context(certificate, key, self._listed)
        return self._context

    async def watch(self) -> None:
        """Check the files and ask the issuers regularly, without end."""
        try:
            while True:
                if self._found is not None:
                    self._found.tend()
                await asyncio.sleep(LOOK_S)
                try:
                    await self.look()
                except Exception:  # a bug here must not keep a removed principal admitted for ever
                    log.exception("credentials not looked after")
        finally:
            if self._found is not None:
                self._found.close()

    async def look(self) -> None:
        """Read the files that have changed. One that cannot be used is tried again each time, since what it lacks
        may be in another file beside it."""
        for path, known in list(self._marks.items()):
            mark = await asyncio.to_thread(_mark, path)
            if mark == known:
                continue
            try:
                if path == self._jwks:
                    self._take_keys(await asyncio.to_thread(_issuer_keys, path))
                if path == self._principals:
                    self._take_principals(await asyncio.to_thread(load_principals, path))
                if path == self._list:
                    self._take_issuers(*await asyncio.to_thread(_issuers, path))
            except (OSError, ValueError) as error:
                self._usable.labels(path.name).set(0)
                if self._faults.get(path) != str(error):
                    log.error("credentials unusable", file=str(path), error=str(error))
                self._faults[path] = str(error)
                continue
            self._marks[path] = mark
            self._faults.pop(path, None)
            self._usable.labels(path.name).set(1)
            log.warning("credentials read again", file=str(path))

    def _take_keys(self, keys: dict[str, IssuerKey]) -> None:
        if self.tokens is not None:
            self.tokens.replace_keys(keys)

    def _forget(self) -> None:
        if self.tokens is not None:
            self.tokens.forget()

    def _take_issuers(self, entries: tuple[IssuerEntry, ...], authorities: set[str]) -> None:
        if self._found is not None:
            self._trust(authorities)
            self._found.take(entries)

    def _trust(self, certificates: set[str]) -> None:
        """Let clients with these certificates, or with one that these vouch for, complete the handshake."""
        if self._context is not None:
            list_clients(self._context, certificates - self._listed)
        self._listed |= certificates

    def _take_principals(self, listed: tuple[CertifiedPrincipal, ...]) -> None:
        self._trust({each.certificate_pem for each in listed})
        self.certified.clear()
        self.certified.update({each.key_hash: each.principal for each in listed})


def _issuer_keys(path: Path) -> dict[str, IssuerKey]:
    try:
        return load_jwks(path.read_bytes())
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None


def _issuers(path: Path) -> tuple[tuple[IssuerEntry, ...], set[str]]:
    entries = load_issuers(path)
    return entries, _authorities(entries)


def _authorities(entries: Iterable[IssuerEntry]) -> set[str]:
    """Return the files of authorities whose client certificates may be presented beside a token."""
    found = set()
    for path in {each.certificates for each in entries if each.certificates is not None}:
        pem = path.read_text()
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=pem)
        except (ssl.SSLError, ValueError):
            raise ValueError(f"{path}: holds no certificate in PEM form") from None
        found.add(pem)
    return found


def _mark(path: Path) -> Mark:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_ctime_ns
