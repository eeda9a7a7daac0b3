"""Authenticates requests by bearer token or listed client certificate, and checks their scopes.
Access is denied by default.

If a request has a token, only the token is used: an invalid token is an error even with a valid
certificate. Account ownership is checked by the read handlers and, for submissions, by the node's
core.
"""

import tomllib
from collections.abc import Callable, Mapping
from copy import copy
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType

from aiohttp import web

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.transport.tls import spki_hash
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds
from tallystick.server.auth.oidc_discovery import ProviderKeyCache
from tallystick.server.auth.tokens import (
    Principal,
    Scope,
    TokenVerifier,
    UnknownKey,
    accounts_of,
    known_scopes,
)
from tallystick.server.http.route import Route

_LOOPBACK = frozenset({"127.0.0.1", "::1"})
LOCAL_METRICS = Principal("loopback", frozenset({Scope.READ_ALL}), None)
"""The principal for unauthenticated metrics requests on loopback, if the configuration allows
them.
"""


@dataclass(frozen=True, slots=True)
class CertifiedPrincipal:
    """A principal identified by the public key of its client certificate."""

    principal: Principal
    key_hash: bytes
    certificate_pem: str


def load_principals(path: Path) -> tuple[CertifiedPrincipal, ...]:
    """Load the principals that authenticate with client certificates from a TOML file.

    Each `[[principal]]` table has `name`, `certificate` (a path relative to the file), `key_hash`
    and `scopes`, and optionally `participant` and `accounts`. Raises `ValueError` if the file is
    invalid.
    """
    try:
        document = tomllib.loads(path.read_bytes().decode("utf-8-sig"))  # some editors add a BOM
    except ValueError as error:
        raise ValueError(f"{path}: is not valid TOML: {error}") from None
    entries = document.get("principal", [])
    if not isinstance(entries, list) or len(entries) > bounds.PRINCIPALS_MAX:
        raise ValueError(
            f"{path}: must contain at most {bounds.PRINCIPALS_MAX} [[principal]] tables"
        )
    found = [
        _certified(entry, path.parent, f"{path}: principal {n}") for n, entry in enumerate(entries)
    ]
    if len({entry.key_hash for entry in found}) != len(found):
        raise ValueError(f"{path}: two principals have the same key")
    return tuple(found)


def _certified(entry: Mapping[str, object], folder: Path, where: str) -> CertifiedPrincipal:
    if unknown := set(entry) - {
        "name",
        "certificate",
        "key_hash",
        "scopes",
        "participant",
        "accounts",
    }:
        raise ValueError(f"{where}: unknown field {min(unknown)}")
    name, scopes, participant = entry.get("name"), entry.get("scopes"), entry.get("participant")
    if not isinstance(name, str) or not name:
        raise ValueError(f"{where}: name is missing")
    if not isinstance(scopes, list) or len(known_scopes(scopes)) != len(scopes):
        raise ValueError(
            f"{where}: scopes must be a list of values from {[scope.value for scope in Scope]}"
        )
    if participant is not None and not isinstance(participant, int):
        raise ValueError(f"{where}: participant must be a number")
    pem = (folder / str(entry.get("certificate"))).read_text()
    actual = spki_hash(pem.encode())
    if str(entry.get("key_hash")).lower().removeprefix("0x") != actual.hex():
        raise ValueError(
            f"{where}: key_hash does not match the certificate, whose key hash is {actual.hex()}"
        )
    bank = None if participant is None else ParticipantId(participant)
    try:
        accounts = accounts_of(entry.get("accounts"), known_scopes(scopes))
    except ValueError as error:
        raise ValueError(f"{where}: {error}") from None
    principal = Principal(f"key:{name}", known_scopes(scopes), bank, accounts)
    return CertifiedPrincipal(principal, actual, pem)


class AccessControl:
    """Authenticates a request and checks that its principal may use the route."""

    def __init__(
        self,
        tokens: TokenVerifier | None,
        certified: Mapping[bytes, Principal],
        metrics_open_on_loopback: bool = False,
        issuers: Mapping[str, ProviderKeyCache] = MappingProxyType({}),
    ) -> None:
        """Set up authentication by bearer token and by client certificate.

        `certified` maps certificate key hashes to principals, and later changes to it take effect
        immediately. `issuers` maps provider URLs to the key caches to refresh for an unknown key
        id.
        """
        self._issuers = issuers
        self._tokens = tokens
        self._certified = certified
        self._metrics_open = metrics_open_on_loopback
        self._key_hashes: BoundedCache[bytes, bytes] = BoundedCache(
            limit=bounds.CERTIFICATE_CACHE_MAX
        )
        self._grant: Callable[[Principal], Principal] = lambda principal: principal

    def granting(self, grant: Callable[[Principal], Principal]) -> "AccessControl":
        """Return a copy of this access control that can adjust a client's permissions.

        The copy applies `grant` to each authenticated principal before it checks scopes.
        """
        gate = copy(self)
        gate._grant = grant
        return gate

    def is_subject_of(self, principal: Principal, token: str) -> bool:
        """Return whether an authenticated client has the same identity provider and subject as a
        token.

        The token is not verified, so it must come from the server's own configuration.
        """
        claimed = None if self._tokens is None else self._tokens.claimed_identity(token)
        return claimed == (principal.issuer, principal.name)

    async def admitted(self, request: web.Request, route: Route) -> Principal | None:
        """Authorize a request. If its token has an unknown key id, refresh the signing keys and
        retry once.

        Otherwise the same as `admit`.
        """
        try:
            return self.admit(request, route)
        except UnknownKey as unknown:
            issuer = self._issuers.get(unknown.issuer)
            if issuer is None:
                raise
            await issuer.refresh_and_wait()
        return self.admit(request, route)

    def admit(self, request: web.Request, route: Route) -> Principal | None:
        """Authorize a request and return its principal, or None for a public route. Raises
        `Refused` with UNAUTHENTICATED or FORBIDDEN.
        """
        if route.scopes is None:
            return None
        if route.name == "metrics" and self._metrics_open and request.remote in _LOOPBACK:
            return LOCAL_METRICS
        principal = self._grant(self._principal(request))
        if not route.permits(principal.scopes):
            wanted = " or ".join(sorted(scope.value for scope in route.scopes))
            raise Refused(RejectReason.FORBIDDEN, f"This request requires the scope {wanted}.")
        return principal

    def _principal(self, request: web.Request) -> Principal:
        headers = request.headers.getall("Authorization", [])
        if len(headers) > 1:
            raise Refused(
                RejectReason.UNAUTHENTICATED, "More than one Authorization header was sent."
            )
        if headers:
            kind, _, token = headers[0].partition(" ")
            if kind.lower() != "bearer" or self._tokens is None:
                raise Refused(
                    RejectReason.UNAUTHENTICATED,
                    "The Authorization header must contain a bearer token, and the server must be "
                    "configured to accept tokens.",
                )
            return self._tokens.principal(token.strip(), _peer_certificate(request))
        der = _peer_certificate(request)
        principal = None if der is None else self._certified.get(self._key_hash(der))
        if principal is None:
            raise Refused(
                RejectReason.UNAUTHENTICATED,
                "Authentication is required. Send a bearer token or a registered client "
                "certificate.",
            )
        return principal

    def _key_hash(self, der: bytes) -> bytes:
        known = self._key_hashes.get(der)
        if known is None:
            known = self._key_hashes.put(der, spki_hash(der))
        return known


def _peer_certificate(request: web.Request) -> bytes | None:
    """Return the verified DER client certificate, or None if the client sent none."""
    if request.transport is None:
        return None
    connection = request.transport.get_extra_info("ssl_object")
    if connection is None:
        return None
    der: bytes | None = connection.getpeercert(binary_form=True)
    return der
