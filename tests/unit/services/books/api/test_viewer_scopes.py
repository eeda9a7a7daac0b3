"""Tests what each token scope allows a caller to see in the books service."""

import pytest

from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.services.books.api.dependencies import build_viewer
from tallystick.services.database.visibility import Viewer

APP = AccountId(b"\xab" * 20)


@pytest.mark.parametrize(
    ("scopes", "seen"),
    [
        ({Scope.READ_ALL}, Viewer("t", everything=True)),
        ({Scope.READ_OWN, Scope.SUBMIT}, Viewer("t", participant=2)),
        ({Scope.READ_ACCOUNTS}, Viewer("t", accounts=frozenset({APP}))),
        (
            {Scope.READ_ACCOUNTS, Scope.READ_OWN, Scope.READ_ALL},
            Viewer("t", accounts=frozenset({APP})),
        ),
        ({Scope.SUBMIT, Scope.OPERATE}, Viewer("t")),
        (set(), Viewer("t")),
    ],
)
def test_narrowest_scope_determines_visibility(scopes: set[Scope], seen: Viewer) -> None:
    principal = Principal("t", frozenset(scopes), ParticipantId(2), frozenset({APP}))
    assert build_viewer(principal) == seen
