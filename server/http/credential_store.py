"""Loads the JWKS, identity provider and client certificate files, and reloads them when they
change.

If a changed file is invalid, the previous version stays in effect, the error is logged, and a
metric stays at 0 until the file is fixed. The files are parsed by `server.auth.jwks`,
`server.auth.identity_providers` and `server.http.access_control`. Key refreshes are scheduled by
`server.auth.oidc_discovery`.
"""

import asyncio
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, TypeAlias

import structlog
from prometheus_client import CollectorRegistry, Gauge

from tallystick.network.wire.errors import OperationalError
from tallystick.server.auth.identity_providers import IdentityProviderConfig, load_issuers
from tallystick.server.auth.jwks import IssuerKey, load_jwks
from tallystick.server.auth.oidc_discovery import IdentityProviders, ProviderKeyCache
from tallystick.server.auth.tls import server_context, trust_client_certificates
from tallystick.server.auth.tokens import Principal, TokenVerifier
from tallystick.server.http.access_control import AccessControl, CertifiedPrincipal, load_principals

LOOK_S: Final = 2.0
"""Interval in seconds between checks for changed files. Each check takes two system calls."""

KEY_CACHE_FOLDER: Final = "issuer-keys"
"""Name of the folder that caches identity providers' keys, inside a folder that the process can
write.
"""

FileVersion: TypeAlias = tuple[int, int, int] | None
"""A file's inode, size and ctime (which also reflects permission changes), used to detect changes.
None if the file does not exist.
"""

log = structlog.get_logger("tallystick.api")


class CredentialStore:
    """The token signing keys and client certificates that a server trusts, reloaded when they
    change.

    `AccessControl` reads them through `tokens` and `certified`.
    """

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
        """Load the credential files without contacting any identity provider.

        Fetched keys are cached under `own`, which defaults to the folder of `issuers`. Raises
        `OperationalError` if a file is unreadable or invalid.
        """
        self._jwks, self._principals, self._list = jwks, principals, issuers
        self._context: ssl.SSLContext | None = None
        named = (jwks, principals, issuers)
        self._marks = {path: _mark(path) for path in named if path is not None}
        self._faults: dict[Path, str] = {}
        """The last logged error of each invalid file."""
        self._usable = Gauge(
            "tallystick_credentials_usable",
            "1 while the credentials file is valid; 0 while it is invalid and an earlier "
            "version remains in effect.",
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
        self.issuers: dict[str, ProviderKeyCache] = {}
        """The identity providers' key caches, by URL."""
        self._found: IdentityProviders | None = None
        if issuers is not None:
            self._found = IdentityProviders(
                (own or issuers.parent) / KEY_CACHE_FOLDER, self._forget, registry
            )
            self.issuers = self._found.by_address
        self.tokens: TokenVerifier | None = None
        if keys is not None or issuers is not None:
            self.tokens = TokenVerifier(keys or {}, audience, now_ms, issuers=self.issuers)
        if self._found is not None:
            self._found.take(entries)
        self.certified: dict[bytes, Principal] = {each.key_hash: each.principal for each in listed}
        self._listed = {each.certificate_pem for each in listed} | authorities

    def gate(self, metrics_open_on_loopback: bool = False) -> AccessControl:
        """Return an `AccessControl` that authenticates requests with these credentials."""
        return AccessControl(self.tokens, self.certified, metrics_open_on_loopback, self.issuers)

    def context(self, certificate: Path, key: Path) -> ssl.SSLContext:
        """Return the API's TLS context. Client certificates that are listed later are added to
        it.
        """
        self._context = server_context(certificate, key, self._listed)
        return self._context

    async def watch(self) -> None:
        """Reload changed files and refresh identity providers' keys until cancelled."""
        try:
            while True:
                if self._found is not None:
                    self._found.tend()
                await asyncio.sleep(LOOK_S)
                try:
                    await self.look()
                except Exception:  # a bug must not stop future revocations
                    log.exception("credentials not looked after")
        finally:
            if self._found is not None:
                self._found.close()

    async def look(self) -> None:
        """Reload the files that have changed. An invalid file is retried on every call, because the
        cause may be another file that it references.
        """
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

    def _take_issuers(
        self, entries: tuple[IdentityProviderConfig, ...], authorities: set[str]
    ) -> None:
        if self._found is not None:
            self._trust(authorities)
            self._found.take(entries)

    def _trust(self, certificates: set[str]) -> None:
        """Allow TLS handshakes with these certificates and with any certificate that they have
        issued.
        """
        if self._context is not None:
            trust_client_certificates(self._context, certificates - self._listed)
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


def _issuers(path: Path) -> tuple[tuple[IdentityProviderConfig, ...], set[str]]:
    entries = load_issuers(path)
    return entries, _authorities(entries)


def _authorities(entries: Iterable[IdentityProviderConfig]) -> set[str]:
    """Return the CA certificates (PEM) trusted for clients that present both a certificate and a
    token.
    """
    found = set()
    for path in {each.certificates for each in entries if each.certificates is not None}:
        pem = path.read_text()
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=pem)
        except (ssl.SSLError, ValueError):
            raise ValueError(f"{path}: contains no PEM certificate") from None
        found.add(pem)
    return found


def _mark(path: Path) -> FileVersion:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_ctime_ns
