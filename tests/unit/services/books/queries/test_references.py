"""A payment can be found by its payer's reference, but only by authorized viewers."""

from functools import cache

import pytest
from sqlalchemy import Connection

from tallystick.network.proofs.payment_details import id_from_reference, id_from_uetr
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries import PaymentQuery, entries, history, payment, payments
from tallystick.services.books.store import payment_references
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, Holder, Town
from tests.unit.services.books.queries.conftest import Ask, Filled

UETR = "7f1c6a04-58c5-4f1d-9d2f-0c8f4a5b6e7d"


@cache
def lived() -> tuple[Town, Holder, Holder]:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 1_000_00))
    town.seal(
        town.pays(alice, bob, 1_00, payment_id=id_from_reference("INV-2025-118")),
        town.pays(alice, bob, 2_00, payment_id=id_from_uetr(UETR)),
        town.pays(alice, bob, 3_00, payment_id=b"\x33" * 32),
        town.pays(alice, bob, 4_00, payment_id=b"\x44" * 32),
        town.pays(alice, bob, 4_50, payment_id=b"\x66" * 32),
    )
    thief = Holder(alice.account, alice.bank, bob.key)
    town.seal(
        town.pays(alice, bob, 5_00, payment_id=b"\x66" * 32),  # the id is already used
        town.pays(thief, bob, 6_00, payment_id=b"\x55" * 32),  # not signed with Alice's keys
        town.pays(bob, alice, 1_00, payment_id=b"\x66" * 32),  # same id, different account
    )
    return town, alice, bob


def town() -> Town:
    return lived()[0]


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
def test_the_text_that_the_payer_gave_finds_the_payment(ask: Ask, typed: str, index: int) -> None:
    _, alice, bob = lived()
    for viewer, holder in ((Viewer("a", participant=ALDER), alice), (Viewer("b", participant=BIRCH), bob)):  # fmt: skip
        for page in (
            ask(payments, viewer, PaymentQuery(id=typed)),
            ask(history, viewer, holder.account, PaymentQuery(id=typed)),
            ask(entries, viewer, PaymentQuery(id=typed)),
        ):
            assert [line.place for line in page.lines] == [Place(4, index)]


def test_an_account_and_an_id_name_the_payment_that_took_it(ask: Ask) -> None:
    _, alice, bob = lived()
    bank = Viewer("a", participant=ALDER)
    assert ask(payment, bank, (alice.account, b"\x66" * 32)).place == Place(4, 4)
    assert ask(payment, bank, (bob.account, b"\x66" * 32)).place == Place(5, 2)
    attempt = ask(payment, bank, (alice.account, b"\x55" * 32))
    assert attempt.reason is RejectReason.WRONG_KEYS
    found = ask(payments, bank, PaymentQuery(id="66" * 32)).lines
    assert [each.place for each in found] == [Place(5, 2), Place(5, 0), Place(4, 4)]


def test_what_looks_like_an_id_and_is_none_says_so(ask: Ask) -> None:
    with pytest.raises(Refused) as refused:
        ask(payments, Viewer("", everything=True), PaymentQuery(id="33" * 31))
    assert refused.value.reason is RejectReason.BAD_FIELD
    assert "62" in refused.value.detail
    assert not ask(payments, Viewer("", everything=True), PaymentQuery(id="rent for May")).lines


def test_the_banks_own_reference_is_for_the_payers_side_alone(filled: Filled) -> None:
    _, alice, bob = lived()

    def noted(connection: Connection) -> None:
        payment_references.store_references(
            connection, filled.books.keys, [((alice.account, b"\x33" * 32), "Rent for May")], 1
        )

    filled.write(noted)
    knows = [Viewer("a", participant=ALDER), Viewer("a", accounts=frozenset({alice.account}))]
    others = [Viewer("s", everything=True), Viewer("b", participant=BIRCH), Viewer("b", accounts=frozenset({bob.account}))]  # fmt: skip
    for viewer in knows + others:
        shown = "Rent for May" if viewer in knows else None
        assert filled.ask(payment, viewer, Place(4, 2)).reference == shown
        found = filled.ask(payments, viewer, PaymentQuery(id="rent  for MAY")).lines
        assert [each.place for each in found] == ([Place(4, 2)] if viewer in knows else [])
        assert {each.reference for each in filled.ask(entries, viewer, PaymentQuery()).lines} == {None, shown}  # fmt: skip
