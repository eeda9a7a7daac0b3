"""Builds proven statements from the books database alone."""

from typing import Any

import pytest
from sqlalchemy import Connection

from tallystick.network.proofs.statement_file import compute_asset_totals
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.index import account_proofs
from tallystick.services.books.index.account_proofs import (
    PROOF_INTERVAL_MS,
    enable_proofs,
    find_accounts_due_for_proof,
    store_proof,
)
from tallystick.services.books.statements import proofs as statement_proofs
from tallystick.services.books.statements.proofs import build_proven_statement
from tallystick.services.database.queries.statements import fetch_statement_totals
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.permanent import ACCOUNT_PROOFS
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tests.books.ledgers import ALDER, BIRCH, load_books
from tests.unit.network.proofs.sample_statement import StatementFixture, get_fixture

BANK = Viewer("Alder Bank", participant=ALDER)


async def make_books_with_proofs(database: Database) -> Books:
    """Return a populated books database with a proof of Alice's account for each noon."""
    books = await load_books(database, get_fixture().fake_ledger)
    for record in get_fixture().records:
        await database.write(store_proof, record)
    return books


async def get_refusal(asked: Any) -> tuple[RejectReason, str]:
    with pytest.raises(Refused) as caught:
        await asked
    return caught.value.reason, caught.value.detail


async def test_proven_statement_verifies_and_matches_books(
    database: Database,
) -> None:
    books, account, ledger = (
        await make_books_with_proofs(database),
        get_fixture().account,
        get_fixture().fake_ledger,
    )
    heights = [record.block.header.height for record in get_fixture().records]
    for first, last in ((heights[1] + 1, heights[1] + 2), (heights[0] + 1, heights[-1])):
        proof = await build_proven_statement(books, BANK, account, first, last)
        verdict = verify_statement(proof, ledger.genesis)
        assert verdict.ok, verdict
        begin, end = (proof.records[index].block.header.height for index in (0, -1))
        assert begin < first <= last <= end
        totals = await books.run_query(fetch_statement_totals, BANK, account, begin + 1, end)
        books_totals = {
            row.asset.code: (row.opening_minor, row.in_minor, row.out_minor, row.closing_minor)
            for row in totals
        }
        proven_totals = {
            row.asset: (row.opening_minor, row.in_minor, row.out_minor, row.closing_minor)
            for row in compute_asset_totals(proof)
        }
        assert books_totals == proven_totals


async def test_statement_with_marker_transactions_verifies_and_counts_only_payments(
    database: Database,
) -> None:
    ledger = StatementFixture()
    fake_ledger, alice, first = ledger.fake_ledger, ledger.alice, len(ledger.fake_ledger.blocks) + 1
    notes = b"missed-date:2026-01-05".ljust(32, b"\0"), b"n" * 32
    markers = [
        fake_ledger.make_transfer(alice, alice, 7_00, "EUR", payload_root=note) for note in notes
    ]
    fake_ledger.seal(*markers, fake_ledger.make_transfer(ledger.bob, alice, 3_00, "EUR"))
    books = await load_books(database, fake_ledger)
    for record in (ledger.records[-1], ledger.record()):
        await database.write(store_proof, record)
    proven = await build_proven_statement(books, BANK, ledger.account, first, first)
    assert verify_statement(proven, fake_ledger.genesis).ok
    turnover = {
        totals.asset: (totals.in_minor, totals.out_minor) for totals in compute_asset_totals(proven)
    }
    assert turnover == {"EUR": (3_00, 0), "USD": (0, 0)}


async def test_unauthorized_or_unavailable_statement_is_refused(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, account = await make_books_with_proofs(database), get_fixture().account
    last_height = len(get_fixture().fake_ledger.blocks)
    customer = Viewer("alice", accounts=frozenset({account}))
    stranger = Viewer("b", participant=BIRCH)
    assert (await get_refusal(build_proven_statement(books, customer, account, 5, 6)))[
        0
    ] is RejectReason.FORBIDDEN
    assert (await get_refusal(build_proven_statement(books, stranger, account, 5, 6)))[
        0
    ] is RejectReason.FOREIGN_ACCOUNT
    assert (await get_refusal(build_proven_statement(books, BANK, account, 6, 5)))[
        0
    ] is RejectReason.BAD_REQUEST
    too_late = await get_refusal(build_proven_statement(books, BANK, account, 14, last_height + 1))
    assert (too_late[0], "from block 10 to" in too_late[1]) == (RejectReason.NOT_FOUND, True)
    monkeypatch.setattr(statement_proofs, "PAYMENTS_MAX", 3)
    assert (await get_refusal(build_proven_statement(books, BANK, account, 14, last_height)))[
        0
    ] is RejectReason.OVERSIZED
    bob = get_fixture().bob.account
    no_proofs = await get_refusal(build_proven_statement(books, stranger, bob, 5, 6))
    assert (no_proofs[0], "No proofs are stored for this account yet" in no_proofs[1]) == (
        RejectReason.NOT_FOUND,
        True,
    )


async def test_proof_gap_during_which_the_account_paid_is_reported(database: Database) -> None:
    books, account = await make_books_with_proofs(database), get_fixture().account

    def delete_proofs(connection: Connection) -> None:
        heights = [record.block.header.height for record in get_fixture().records[1:4]]
        table = ACCOUNT_PROOFS
        connection.execute(table.delete().where(table.c.height.in_(heights)))

    await database.write(delete_proofs)
    reason, message = await get_refusal(
        build_proven_statement(books, BANK, account, 11, len(get_fixture().fake_ledger.blocks))
    )
    assert (reason, "within 24 hours after block 10" in message) == (RejectReason.NOT_FOUND, True)


async def test_proofs_are_collected_only_for_enabled_accounts(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    await load_books(database, get_fixture().fake_ledger)
    record = get_fixture().records[-1]
    account, proof_ms = get_fixture().account, record.block.header.time_ms
    assert await database.read(find_accounts_due_for_proof, proof_ms) == []
    await database.write(enable_proofs, account, proof_ms)
    await database.write(enable_proofs, account, proof_ms)
    assert await database.read(find_accounts_due_for_proof, proof_ms) == [account]
    await database.write(store_proof, record)
    await database.write(store_proof, record)
    assert await database.read(find_accounts_due_for_proof, proof_ms + PROOF_INTERVAL_MS - 1) == []
    assert await database.read(find_accounts_due_for_proof, proof_ms + PROOF_INTERVAL_MS) == [
        account
    ]
    monkeypatch.setattr(account_proofs, "PROOF_ACCOUNTS_MAX", 2)
    await database.write(enable_proofs, b"\x01" * 20, proof_ms)
    reason, _ = await get_refusal(database.write(enable_proofs, b"\x02" * 20, proof_ms))
    assert reason is RejectReason.QUOTA_SPENT
    assert await database.read(find_accounts_due_for_proof, proof_ms) == [b"\x01" * 20]
