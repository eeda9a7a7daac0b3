"""Indexing of held payments: the payer is debited immediately, and the payee is credited only on
settlement.
"""

import pytest
from sqlalchemy import select

from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.proofs.verification_result import EXIT_INTERIM, EXIT_VERIFIED
from tallystick.network.proofs.verifier import Verifier
from tallystick.services.books.block_store.receipts import receipt_at
from tallystick.services.books.cursor import Place, last_position_in
from tallystick.services.books.database import Database
from tallystick.services.books.read_snapshot import ReadSnapshot
from tests.books.ledgers import filled_books
from tests.books.waiting import waiting_town


def balances_at(look: ReadSnapshot, height: int) -> dict[bytes, int]:
    """Return each account's USD balance after the block at `height`."""
    entries, accounts = look.tables.entries, look.tables.accounts
    rows = look.connection.execute(
        select(accounts.c.account, entries.c.balance_minor)
        .join_from(entries, accounts, entries.c.account == accounts.c.number)
        .where(entries.c.position <= last_position_in(height))
        .order_by(entries.c.position, entries.c.side)
    )
    return dict(tuple(row) for row in rows)


async def test_every_balance_is_the_contracts_while_payments_wait_and_end(
    database: Database,
) -> None:
    town = waiting_town().town
    books = await filled_books(database, town)
    held: dict[bytes, int] = {}
    for height, changed in enumerate(town.changed, start=1):
        held |= {account: content.balance("USD") for account, content in changed.items()}
        found = await books.ask(balances_at, height)
        assert found == {account: minor for account, minor in held.items() if account in found}
    assert len(found) == 2


async def test_who_waits_and_where_the_others_ended_stands_in_one_table(
    database: Database,
) -> None:
    stage = waiting_town()
    books = await filled_books(database, stage.town)

    def waits(look: ReadSnapshot) -> dict[bytes, int | None]:
        table = look.tables.waits.c
        return dict(
            tuple(row) for row in look.connection.execute(select(table.digest, table.ended))
        )

    places = {
        stage.began[name].digest: Place(outcome.height, outcome.index).position
        for name, outcome in stage.ended.items()
    }
    assert await books.ask(waits) == places | {stage.began["waits"].digest: None}


@pytest.mark.parametrize(
    ("name", "status", "cause"),
    [
        ("released", Status.SETTLED, Cause.RELEASED),
        ("denied", Status.REJECTED, Cause.DENIED),
        ("cancelled", Status.REJECTED, Cause.CANCELLED),
        ("lapsed", Status.EXPIRED, Cause.LAPSED),
    ],
)
async def test_both_the_beginning_and_the_end_have_a_receipt_that_verifies(
    database: Database, name: str, status: Status, cause: Cause
) -> None:
    stage = waiting_town()
    books = await filled_books(database, stage.town)
    began, ended = [
        await books.ask(
            lambda look, at: receipt_at(look.connection, at), Place(at.height, at.index)
        )
        for at in (stage.began[name], stage.ended[name])
    ]
    assert (began.outcome.status, began.outcome.final) == (Status.HELD, False)
    assert (ended.outcome.status, ended.outcome.final, ended.outcome.cause) == (status, True, cause)
    assert began.transaction == ended.transaction
    verifier = Verifier(stage.town.genesis)
    assert verifier.receipt(ended).exit_code == EXIT_VERIFIED
    assert verifier.receipt(began).exit_code == EXIT_INTERIM
