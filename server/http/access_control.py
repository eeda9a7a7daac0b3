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
    parse_known_scopes,
    parse_readable_accounts,
)
from tallystick.server.http.route import Route

_LOOPBACK = frozenset({"127.0.0.1", "::1", "::ffff:127.0.0.1"})
LOCAL_METRICS = Principal("loopback", frozenset({Scope.READ_ALL}), None)
"""The principal of unauthenticated metrics requests on loopback, if those are allowed."""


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
    principals = [
        _parse_certified_principal(entry, path.parent, f"{path}: principal {index}")
        for index, entry in enumerate(entries)
    ]
    if len({entry.key_hash for entry in principals}) != len(principals):
        raise ValueError(f"{path}: two principals have the same key")
    return tuple(principals)


def _parse_certified_principal(
    entry: Mapping[str, object], folder: Path, context: str
) -> CertifiedPrincipal:
    known_fields = {"name", "certificate", "key_hash", "scopes", "participant", "accounts"}
    if unknown_fields := set(entry) - known_fields:
        raise ValueError(f"{context}: unknown field {min(unknown_fields)}")
    name = entry.get("name")
    scopes = entry.get("scopes")
    participant = entry.get("participant")
    if not isinstance(name, str) or not name:
        raise ValueError(f"{context}: name is missing")
    if not isinstance(scopes, list) or len(parse_known_scopes(scopes)) != len(scopes):
        raise ValueError(
            f"{context}: scopes must be a list of values from {[scope.value for scope in Scope]}"
        )
    if participant is not None and not isinstance(participant, int):
        raise ValueError(f"{context}: participant must be a number")
    pem = (folder / str(entry.get("certificate"))).read_text()
    key_hash = spki_hash(pem.encode())
    if str(entry.get("key_hash")).lower().removeprefix("0x") != key_hash.hex():
        raise ValueError(
            f"{context}: key_hash does not match the certificate, "
            f"whose key hash is {key_hash.hex()}"
        )
    bank = None if participant is None else ParticipantId(participant)
    try:
        accounts = parse_readable_accounts(entry.get("accounts"), parse_known_scopes(scopes))
    except ValueError as error:
        raise ValueError(f"{context}: {error}") from None
    principal = Principal(f"key:{name}", parse_known_scopes(scopes), bank, accounts)
    return CertifiedPrincipal(principal, key_hash, pem)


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
        self._principals_by_key_hash = certified
        self._metrics_open = metrics_open_on_loopback
        self._key_hashes: BoundedCache[bytes, bytes] = BoundedCache(
            limit=bounds.CERTIFICATE_CACHE_MAX
        )
        self._adjust_principal: Callable[[Principal], Principal] = lambda principal: principal

    def with_permission_hook(self, grant: Callable[[Principal], Principal]) -> "AccessControl":
        """Return a copy of this access control that can adjust a client's permissions.

        The copy applies `grant` to each authenticated principal before it checks scopes.
        """
        access_control = copy(self)
        access_control._adjust_principal = grant
        return access_control

    def matches_token_subject(self, principal: Principal, token: str) -> bool:
        """Return whether an authenticated client has the same identity provider and subject as a
        token.

        The token is not verified, so it must come from the server's own configuration.
        """
        claimed = None if self._tokens is None else self._tokens.read_claimed_identity(token)
        return claimed == (principal.issuer, principal.name)

    async def authorize_with_key_refresh(
        self, request: web.Request, route: Route
    ) -> Principal | None:
        """Authorize a request. If its token has an unknown key id, refresh the signing keys and
        retry once.

        Otherwise the same as `authorize`.
        """
        try:
            return self.authorize(request, route)
        except UnknownKey as error:
            issuer = self._issuers.get(error.issuer)
            if issuer is None:
                raise
            await issuer.refresh_and_wait()
        return self.authorize(request, route)

    def authorize(self, request: web.Request, route: Route) -> Principal | None:
        """Authorize a request and return its principal, or None for a public route. Raises
        `Refused` with UNAUTHENTICATED or FORBIDDEN.
        """
        if route.scopes is None:
            return None
        if route.name == "metrics" and self._metrics_open and request.remote in _LOOPBACK:
            return LOCAL_METRICS
        principal = self._adjust_principal(self._authenticate(request))
        if not route.permits(principal.scopes):
            required_scopes = " or ".join(sorted(scope.value for scope in route.scopes))
            raise Refused(
                RejectReason.FORBIDDEN, f"This request requires the scope {required_scopes}."
            )
        return principal

    def _authenticate(self, request: web.Request) -> Principal:
        headers = request.headers.getall("Authorization", [])
        if len(headers) > 1:
            raise Refused(
                RejectReason.UNAUTHENTICATED, "More than one Authorization header was sent."
            )
        if headers:
            scheme, _, token = headers[0].partition(" ")
            if scheme.lower() != "bearer" or self._tokens is None:
                raise Refused(
                    RejectReason.UNAUTHENTICATED,
                    "The Authorization header must contain a bearer token, and the server must be "
                    "configured to accept tokens.",
                )
            return self._tokens.authenticate(token.strip(), _get_peer_certificate(request))
        certificate_der = _get_peer_certificate(request)
        principal = None
        if certificate_der is not None:
            principal = self._principals_by_key_hash.get(self._get_key_hash(certificate_der))
        if principal is None:
            raise Refused(
                RejectReason.UNAUTHENTICATED,
                "Authentication is required. Send a bearer token or a registered client "
                "certificate.",
            )
        return principal

    def _get_key_hash(self, der: bytes) -> bytes:
        key_hash = self._key_hashes.get(der)
        if key_hash is None:
            key_hash = self._key_hashes.put(der, spki_hash(der))
        return key_hash


def _get_peer_certificate(request: web.Request) -> bytes | None:
    """Return the verified DER client certificate, or None if the client sent none."""
    if request.transport is None:
        return None
    ssl_object = request.transport.get_extra_info("ssl_object")
    if ssl_object is None:
        return None
    der: bytes | None = ssl_object.getpeercert(binary_form=True)
    return der
