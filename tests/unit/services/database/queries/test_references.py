"""A payment can be found by its payer's reference, but only by authorized viewers."""

from functools import cache

import pytest
from sqlalchemy import Connection

from tallystick.network.proofs.payment_details import id_from_reference, id_from_uetr
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.account_history import history
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.payments import get_payment, list_entries, list_payments
from tallystick.services.database.store import payment_references
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, AccountHolder, FakeLedger
from tests.books.populated_books import PopulatedBooks, RunQuery

UETR = "7f1c6a04-58c5-4f1d-9d2f-0c8f4a5b6e7d"


@cache
def build_scenario() -> tuple[FakeLedger, AccountHolder, AccountHolder]:
    fake_ledger = FakeLedger()
    alice, bob = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(fake_ledger.make_issue(alice, 1_000_00))
    fake_ledger.seal(
        fake_ledger.make_transfer(alice, bob, 1_00, payment_id=id_from_reference("INV-2025-118")),
        fake_ledger.make_transfer(alice, bob, 2_00, payment_id=id_from_uetr(UETR)),
        fake_ledger.make_transfer(alice, bob, 3_00, payment_id=b"\x33" * 32),
        fake_ledger.make_transfer(alice, bob, 4_00, payment_id=b"\x44" * 32),
        fake_ledger.make_transfer(alice, bob, 4_50, payment_id=b"\x66" * 32),
    )
    thief = AccountHolder(alice.account, alice.bank, bob.key)
    fake_ledger.seal(
        fake_ledger.make_transfer(
            alice, bob, 5_00, payment_id=b"\x66" * 32
        ),  # the id is already used
        fake_ledger.make_transfer(
            thief, bob, 6_00, payment_id=b"\x55" * 32
        ),  # not signed with Alice's keys
        fake_ledger.make_transfer(
            bob, alice, 1_00, payment_id=b"\x66" * 32
        ),  # same id, different account
    )
    return fake_ledger, alice, bob


def fake_ledger() -> FakeLedger:
    return build_scenario()[0]


@pytest.mark.parametrize(
    ("typed", "index"),
    [
        ("INV-2025-118", 0),
        (UETR, 1),
        (f" {UETR.upper()} ", 1),
        ("33" * 32, 2),
        ("0x" + "44" * 32, 3),
    ],
)
def test_payment_is_found_by_payer_reference(ask: RunQuery, typed: str, index: int) -> None:
    _, alice, bob = build_scenario()
    for viewer, holder in (
        (Viewer("a", participant=ALDER), alice),
        (Viewer("b", participant=BIRCH), bob),
    ):
        for page in (
            ask(list_payments, viewer, PaymentQuery(id=typed)),
            ask(history, viewer, holder.account, PaymentQuery(id=typed)),
            ask(list_entries, viewer, PaymentQuery(id=typed)),
        ):
            assert [line.place for line in page.lines] == [LedgerPosition(13, index)]


def test_lookup_by_account_and_id_finds_payment_that_consumed_id(ask: RunQuery) -> None:
    _, alice, bob = build_scenario()
    viewer = Viewer("a", participant=ALDER)
    assert ask(get_payment, viewer, (alice.account, b"\x66" * 32)).place == LedgerPosition(13, 4)
    assert ask(get_payment, viewer, (bob.account, b"\x66" * 32)).place == LedgerPosition(14, 2)
    attempt = ask(get_payment, viewer, (alice.account, b"\x55" * 32))
    assert attempt.reason is RejectReason.WRONG_KEYS
    lines = ask(list_payments, viewer, PaymentQuery(id="66" * 32)).lines
    assert [line.place for line in lines] == [
        LedgerPosition(14, 2),
        LedgerPosition(14, 0),
        LedgerPosition(13, 4),
    ]


def test_malformed_id_is_refused_with_its_length(ask: RunQuery) -> None:
    with pytest.raises(Refused) as raised:
        ask(list_payments, Viewer("", everything=True), PaymentQuery(id="33" * 31))
    assert raised.value.reason is RejectReason.BAD_FIELD
    assert "62" in raised.value.detail
    assert not ask(
        list_payments, Viewer("", everything=True), PaymentQuery(id="rent for May")
    ).lines


def test_bank_reference_is_visible_only_to_payer_side(populated_books: PopulatedBooks) -> None:
    _, alice, bob = build_scenario()

    def store_reference(connection: Connection) -> None:
        payment_references.store_references(
            connection,
            populated_books.books.keys,
            [((alice.account, b"\x33" * 32), "Rent for May")],
            1,
        )

    populated_books.write(store_reference)
    payer_viewers = [
        Viewer("a", participant=ALDER),
        Viewer("a", accounts=frozenset({alice.account})),
    ]
    other_viewers = [
        Viewer("s", everything=True),
        Viewer("b", participant=BIRCH),
        Viewer("b", accounts=frozenset({bob.account})),
    ]
    for viewer in payer_viewers + other_viewers:
        expected_reference = "Rent for May" if viewer in payer_viewers else None
        assert (
            populated_books.ask(get_payment, viewer, LedgerPosition(13, 2)).reference
            == expected_reference
        )
        lines = populated_books.ask(list_payments, viewer, PaymentQuery(id="rent  for MAY")).lines
        assert [line.place for line in lines] == (
            [LedgerPosition(13, 2)] if viewer in payer_viewers else []
        )
        assert {
            line.reference
            for line in populated_books.ask(list_entries, viewer, PaymentQuery()).lines
        } == {None, expected_reference}
