"""The sign-in interface, and its implementation for access tokens, which every network supports.

OpenID Connect sign-in (`oidc_login`) also yields an access token and produces the same kind of
identity.
"""

import json
from base64 import urlsafe_b64decode
from collections.abc import Callable
from typing import Protocol

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Principal, Scope, TokenVerifier
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.web.sessions import Identity


class SignIn(Protocol):
    """Interface for verifying a credential and mapping it to an identity."""

    def identify(self, credential: str) -> Identity:
        """Return the identity for `credential`. Raise `Refused` with a message for the user if it
        is invalid.
        """
        ...

    def is_trusted(self, identity: Identity) -> bool:
        """Return whether the signing key that vouched for a user's sign-in is still trusted. This
        is checked on every page request.
        """
        ...


class TokenSignIn:
    """Sign-in with the same access tokens that nodes accept."""

    def __init__(
        self,
        tokens: TokenVerifier | None,
        to_viewer: Callable[[Principal], Viewer],
    ) -> None:
        """Set up sign-in with access tokens. Without a token verifier, every sign-in fails."""
        self._tokens, self._to_viewer = tokens, to_viewer

    def identify(self, credential: str) -> Identity:
        # Strip the line breaks that email adds, and a byte order mark.
        token = "".join(credential.replace("\ufeff", "").split())
        if token[:6].lower() == "bearer":
            token = token[6:]
        if not token or self._tokens is None:
            raise Refused(RejectReason.UNAUTHENTICATED, "Paste a token or choose a token file.")
        principal = self._tokens.authenticate(token)
        return build_identity(token, principal, self._to_viewer)

    def is_trusted(self, identity: Identity) -> bool:
        key_info = identity.key, identity.issuer, identity.powers
        return self._tokens is not None and self._tokens.is_key_trusted(*key_info)


def build_identity(
    token: str, principal: Principal, to_viewer: Callable[[Principal], Viewer]
) -> Identity:
    """Build the identity for a verified token. It expires when the token does."""
    _, _, user_name = principal.name.partition(":")
    return Identity(
        name=user_name,
        viewer=to_viewer(principal),
        ends_ms=int(principal.expires_s * 1000),
        key=str(_decode_jwt_header(token).get("kid", "")),
        token=token if Scope.SUBMIT in principal.scopes else "",
        issuer=principal.issuer,
        powers=principal.provider_permissions,
        compliance=Scope.COMPLIANCE in principal.scopes,
        gateway=Scope.GATEWAY in principal.scopes,
    )


def _decode_jwt_header(token: str) -> dict[str, object]:
    """Decode the JWT header of a token that has already been verified."""
    part = token.partition(".")[0]
    header: dict[str, object] = json.loads(urlsafe_b64decode(part + "=" * (-len(part) % 4)))
    return header
