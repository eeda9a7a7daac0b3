"""Builds proven statements from the books database alone."""

from typing import Any

import pytest
from sqlalchemy import Connection

from tallystick.network.proofs.statement_file import totals_of
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books import account_proofs, statement_proofs
from tallystick.services.books.account_proofs import (
    PROOF_EVERY_MS,
    accounts_due_for_proof,
    enable_proofs,
    store_proof,
)
from tallystick.services.books.database import Database
from tallystick.services.books.queries import statement
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.statement_proofs import prove
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, filled_books
from tests.unit.network.proofs.test_statement_verifier import Kept, kept

BANK = Viewer("Alder Bank", participant=ALDER)


async def full_books(database: Database) -> Books:
    """Return a populated books database with a proof of Alice's account for each noon."""
    books = await filled_books(database, kept().town)
    for record in kept().records:
        await database.write(store_proof, record)
    return books


async def refused(asked: Any) -> tuple[RejectReason, str]:
    with pytest.raises(Refused) as caught:
        await asked
    return caught.value.reason, caught.value.detail


async def test_a_statement_of_any_blocks_proves_itself_and_says_what_the_books_say(
    database: Database,
) -> None:
    books, account, town = await full_books(database), kept().account, kept().town
    heights = [record.block.header.height for record in kept().records]
    for first, last in ((heights[1] + 1, heights[1] + 2), (heights[0] + 1, heights[-1])):
        made = await prove(books, BANK, account, first, last)
        verdict = verify_statement(made, town.genesis)
        assert verdict.ok, verdict
        begin, end = (made.records[at].block.header.height for at in (0, -1))
        assert begin < first <= last <= end
        said = await books.ask(statement, BANK, account, begin + 1, end)
        ours = {each.asset.code: (each.opening_minor, each.in_minor, each.out_minor, each.closing_minor) for each in said}  # fmt: skip
        theirs = {each.asset: (each.opening_minor, each.in_minor, each.out_minor, each.closing_minor) for each in totals_of(made)}  # fmt: skip
        assert ours == theirs


@pytest.mark.slow
async def test_statement_over_markers_verifies_and_counts_only_payments(database: Database) -> None:
    ledger = Kept()
    town, alice, first = ledger.town, ledger.alice, len(ledger.town.blocks) + 1
    notes = b"missed-date:2026-01-05".ljust(32, b"\0"), b"n" * 32
    markers = [town.pays(alice, alice, 7_00, "EUR", payload_root=note) for note in notes]
    town.seal(*markers, town.pays(ledger.bob, alice, 3_00, "EUR"))
    books = await filled_books(database, town)
    for record in (ledger.records[-1], ledger.record()):
        await database.write(store_proof, record)
    proven = await prove(books, BANK, ledger.account, first, first)
    assert verify_statement(proven, town.genesis).ok
    turnover = {totals.asset: (totals.in_minor, totals.out_minor) for totals in totals_of(proven)}
    assert turnover == {"EUR": (3_00, 0), "USD": (0, 0)}


async def test_who_may_not_have_one_and_when_there_is_none(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, account = await full_books(database), kept().account
    last = len(kept().town.blocks)
    customer = Viewer("alice", accounts=frozenset({account}))
    stranger = Viewer("b", participant=BIRCH)
    assert (await refused(prove(books, customer, account, 5, 6)))[0] is RejectReason.FORBIDDEN
    assert (await refused(prove(books, stranger, account, 5, 6)))[0] is RejectReason.FOREIGN_ACCOUNT
    assert (await refused(prove(books, BANK, account, 6, 5)))[0] is RejectReason.BAD_REQUEST
    too_late = await refused(prove(books, BANK, account, 5, last + 1))
    assert (too_late[0], "from block 1 to" in too_late[1]) == (RejectReason.NOT_FOUND, True)
    monkeypatch.setattr(statement_proofs, "PAYMENTS_MAX", 3)
    assert (await refused(prove(books, BANK, account, 5, last)))[0] is RejectReason.OVERSIZED
    bob = kept().bob.account
    none = await refused(prove(books, stranger, bob, 5, 6))
    assert (none[0], "No proofs are stored for this account yet" in none[1]) == (
        RejectReason.NOT_FOUND,
        True,
    )


async def test_a_gap_of_more_than_a_day_is_named(database: Database) -> None:
    books, account = await full_books(database), kept().account

    def forget(connection: Connection) -> None:
        heights = [record.block.header.height for record in kept().records[1:4]]
        table = account_proofs.ACCOUNT_PROOFS
        connection.execute(table.delete().where(table.c.height.in_(heights)))

    await database.write(forget)
    reason, sentence = await refused(prove(books, BANK, account, 2, len(kept().town.blocks)))
    assert (reason, "within 24 hours after block 1" in sentence) == (RejectReason.NOT_FOUND, True)


async def test_proofs_are_due_for_those_who_want_them(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    await filled_books(database, kept().town)
    record = kept().records[-1]
    account, taken_ms = kept().account, record.block.header.time_ms
    assert await database.read(accounts_due_for_proof, taken_ms) == []
    await database.write(enable_proofs, account, taken_ms)
    await database.write(enable_proofs, account, taken_ms)
    assert await database.read(accounts_due_for_proof, taken_ms) == [account]
    await database.write(store_proof, record)
    await database.write(store_proof, record)
    assert await database.read(accounts_due_for_proof, taken_ms + PROOF_EVERY_MS - 1) == []
    assert await database.read(accounts_due_for_proof, taken_ms + PROOF_EVERY_MS) == [account]
    monkeypatch.setattr(account_proofs, "PROOF_ACCOUNTS_MAX", 2)
    await database.write(enable_proofs, b"\x01" * 20, taken_ms)
    reason, _ = await refused(database.write(enable_proofs, b"\x02" * 20, taken_ms))
    assert reason is RejectReason.QUOTA_SPENT
    assert await database.read(accounts_due_for_proof, taken_ms) == [b"\x01" * 20]
