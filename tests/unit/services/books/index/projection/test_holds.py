"""Indexing of held payments: the payer is debited immediately, and the payee is credited only on
settlement.
"""

import pytest
from sqlalchemy import select

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.proofs.verification_result import EXIT_INTERIM, EXIT_VERIFIED
from tallystick.network.proofs.verifier import Verifier
from tallystick.services.database.blocks.receipts import build_receipt_at
from tallystick.services.database.cursor import LedgerPosition, last_block_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.sql.connections import Database
from tests.books.held_payment_scenario import build_held_payment_scenario
from tests.books.ledgers import load_books

pytestmark = pytest.mark.parametrize("level", [3, NEWEST])


def query_balances(snapshot: ReadSnapshot, height: int) -> dict[bytes, int]:
    """Return each account's USD balance after the block at `height`."""
    entries, accounts = snapshot.tables.entries, snapshot.tables.accounts
    rows = snapshot.connection.execute(
        select(accounts.c.account, entries.c.balance_minor)
        .join_from(entries, accounts, entries.c.account == accounts.c.number)
        .where(entries.c.position <= last_block_position(height))
        .order_by(entries.c.position, entries.c.side)
    )
    return dict(tuple(row) for row in rows)


async def test_balances_match_ledger_while_payments_are_held(
    database: Database, level: int
) -> None:
    ledger = build_held_payment_scenario(level=level).fake_ledger
    books = await load_books(database, ledger)
    expected: dict[bytes, int] = {}
    for height, changed in enumerate(ledger.changed, start=1):
        expected |= {account: content.balance("USD") for account, content in changed.items()}
        indexed = await books.run_query(query_balances, height)
        assert indexed == {
            account: minor for account, minor in expected.items() if account in indexed
        }
    assert len(indexed) == 2


async def test_holds_table_records_open_and_ended_holds(database: Database, level: int) -> None:
    scenario = build_held_payment_scenario(level=level)
    books = await load_books(database, scenario.fake_ledger)

    def query_holds(snapshot: ReadSnapshot) -> dict[bytes, int | None]:
        columns = snapshot.tables.waits.c
        return dict(
            tuple(row) for row in snapshot.connection.execute(select(columns.digest, columns.ended))
        )

    end_positions = {
        scenario.began[name].digest: LedgerPosition(outcome.height, outcome.index).position
        for name, outcome in scenario.ended.items()
    }
    assert await books.run_query(query_holds) == end_positions | {
        scenario.began["waits"].digest: None
    }


@pytest.mark.parametrize(
    ("name", "status", "cause"),
    [
        ("released", Status.SETTLED, Cause.RELEASED),
        ("denied", Status.REJECTED, Cause.DENIED),
        ("cancelled", Status.REJECTED, Cause.CANCELLED),
        ("lapsed", Status.EXPIRED, Cause.LAPSED),
    ],
)
async def test_interim_and_final_receipts_verify(
    database: Database, level: int, name: str, status: Status, cause: Cause
) -> None:
    scenario = build_held_payment_scenario(level=level)
    books = await load_books(database, scenario.fake_ledger)
    interim, final = [
        await books.run_query(
            lambda snapshot, position: build_receipt_at(snapshot.connection, position),
            LedgerPosition(position.height, position.index),
        )
        for position in (scenario.began[name], scenario.ended[name])
    ]
    assert (interim.outcome.status, interim.outcome.final) == (Status.HELD, False)
    assert (final.outcome.status, final.outcome.final, final.outcome.cause) == (status, True, cause)
    assert interim.transaction == final.transaction
    verifier = Verifier(scenario.fake_ledger.genesis)
    assert verifier.receipt(final).exit_code == EXIT_VERIFIED
    assert verifier.receipt(interim).exit_code == EXIT_INTERIM
