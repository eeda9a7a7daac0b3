"""Maps the scopes of a token or certificate to a `Viewer`, which determines what the client may
see. This is the only module that does so.
"""

from tallystick.server.auth.tokens import Principal, Scope
from tallystick.services.books.database.visibility import Viewer


def build_viewer(principal: Principal) -> Viewer:
    """Return the most restrictive viewer for `principal`. A token bound to accounts sees only those
    accounts, regardless of its other scopes.
    """
    if Scope.READ_ACCOUNTS in principal.scopes:
        return Viewer(principal.name, accounts=frozenset(principal.accounts))
    if Scope.READ_ALL in principal.scopes:
        return Viewer(principal.name, everything=True)
    bank = principal.participant if Scope.READ_OWN in principal.scopes else None
    return Viewer(principal.name, participant=bank)
