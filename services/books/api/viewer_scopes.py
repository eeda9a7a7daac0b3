"""Turns the scopes of a token or certificate into a `Viewer`, which says what the client may see. No other module does."""

from tallystick.server.auth.tokens import Principal, Scope
from tallystick.services.books.visibility import Viewer


def viewer_of(principal: Principal) -> Viewer:
    """Return the viewer with the narrowest rights: a token that is bound to accounts sees only these, whatever its other scopes."""
    if Scope.READ_ACCOUNTS in principal.scopes:
        return Viewer(principal.name, accounts=frozenset(principal.accounts))
    if Scope.READ_ALL in principal.scopes:
        return Viewer(principal.name, everything=True)
    bank = principal.participant if Scope.READ_OWN in principal.scopes else None
    return Viewer(principal.name, participant=bank)
