"""How somebody proves who he is: a port, and the way that every network has, a token.

What an issuer hands over when somebody signs in there (`oidc_login`) is a token, too, and ends in the same identity.
"""

import json
from base64 import urlsafe_b64decode
from collections.abc import Callable
from typing import Protocol

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Principal, Scope, Tokens
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.sessions import Identity


class SignIn(Protocol):
    """Turns a credential into an identity."""

    def identify(self, credential: str) -> Identity:
        """Who it speaks for, or `Refused` with a sentence for the person who sent it."""
        ...

    def trusts(self, identity: Identity) -> bool:
        """Whether what vouched for him is still believed; asked at every page."""
        ...


class TokenSignIn:
    """The tokens that nodes take, too."""

    def __init__(
        self,
        tokens: Tokens | None,
        viewer_of: Callable[[Principal], Viewer],
    ) -> None:
        """`tokens` None: this server takes none, so nobody can sign in."""
        self._tokens, self._viewer_of = tokens, viewer_of

    def identify(self, credential: str) -> Identity:
        token = "".join(
            credential.replace("\ufeff", "").split()
        )  # a mail's line breaks, an editor's mark
        if token[:6].lower() == "bearer":
            token = token[6:]
        if not token or self._tokens is None:
            raise Refused(
                RejectReason.UNAUTHENTICATED, "Paste a token, or choose the file that holds it."
            )
        principal = self._tokens.principal(token)
        return identity_of(token, principal, self._viewer_of)

    def trusts(self, identity: Identity) -> bool:
        known = identity.key, identity.issuer, identity.powers
        return self._tokens is not None and self._tokens.knows(*known)


def identity_of(
    token: str, principal: Principal, viewer_of: Callable[[Principal], Viewer]
) -> Identity:
    """Return the identity that a verified token gives: it ends with the token."""
    return Identity(
        principal.name.partition(":")[2],
        viewer_of(principal),
        int(principal.expires_s * 1000),
        str(_header_of(token).get("kid", "")),
        token if Scope.SUBMIT in principal.scopes else "",
        principal.issuer,
        principal.powers,
        compliance=Scope.COMPLIANCE in principal.scopes,
        gateway=Scope.GATEWAY in principal.scopes,
    )


def _header_of(token: str) -> dict[str, object]:
    """Of a token whose signature and form have been checked."""
    part = token.partition(".")[0]
    found: dict[str, object] = json.loads(urlsafe_b64decode(part + "=" * (-len(part) % 4)))
    return found
