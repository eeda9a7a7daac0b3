"""A proven statement that covers held payments verifies, and any omitted entry is detected."""

from itertools import combinations
from random import Random

from msgspec.structs import replace

from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.statement_file import (
    AssetTotals,
    ProvenStatement,
    StatementEntry,
    totals_of,
)
from tallystick.network.proofs.statement_verifier import check_statement
from tallystick.network.proofs.verifier import ACCOUNT_KEY, Verifier
from tallystick.network.wire.genesis import account_id
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.services.books.account_proofs import store_proof
from tallystick.services.books.database import Database
from tallystick.services.books.queries import statement
from tallystick.services.books.queries.statement_periods import StatementPeriod, period_turnovers
from tallystick.services.books.statement_proofs import prove
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, Town, filled_books
from tests.books.waiting import waiting_town


def without(whole: ProvenStatement, left_out: set[StatementEntry]) -> ProvenStatement:
    """Return a copy of the statement without these entries."""
    kept = [
        replace(block, entries=tuple(each for each in block.entries if each not in left_out))
        for block in whole.blocks
    ]
    return replace(whole, blocks=tuple(block for block in kept if block.entries))


async def test_what_waited_stands_in_a_statement_and_cannot_be_left_out(database: Database) -> None:
    records: list[ProvenRecord] = []

    def look(town: Town) -> None:
        reader = LedgerReader(town.ledger)
        records.extend(
            reader.proven(ACCOUNT_KEY + account_id(town.ledger.chain, bank, 1))
            for bank in (ALDER, BIRCH)
        )

    stage = waiting_town(look)
    books = await filled_books(database, stage.town)
    for record in records:
        await database.write(store_proof, record)
    heights = [record.block.header.height for record in records[::2]]
    verifier = Verifier(stage.town.genesis)
    for holder, entries in ((stage.alice, 5 + 4 + 2), (stage.bob, 1 + 2)):
        bank = Viewer("a bank", participant=holder.bank)
        whole = await prove(books, bank, holder.account, heights[0] + 1, heights[-1])
        verdict = check_statement(verifier, whole)
        assert verdict.ok, verdict
        shown = [each for block in whole.blocks for each in block.entries]
        assert len(shown) == entries
        said = await books.ask(statement, bank, holder.account, heights[0] + 1, heights[-1])
        period = StatementPeriod(heights[0] + 1, heights[-1])
        turnovers = await books.ask(period_turnovers, holder.account, period, said)
        for ours, proven in zip(said, totals_of(whole), strict=True):
            settled = turnovers[proven.asset]
            assert proven == AssetTotals(
                ours.asset.code,
                ours.opening_minor,
                settled.received_minor,
                settled.paid_minor,
                ours.closing_minor,
                settled.newly_reserved_minor,
            )
        draw = Random(3)
        some = [{each for each in shown if draw.random() < 0.3} for _ in range(12)]
        for left_out in [*map(set, combinations(shown, 1)), *filter(None, some)]:
            assert not check_statement(verifier, without(whole, left_out)).ok

    whole = await prove(books, Viewer("a", participant=ALDER), stage.alice.account, heights[0] + 1, heights[-1])  # fmt: skip
    denied = {
        each
        for block in whole.blocks
        for each in block.entries
        if OUTCOME.decode(each.outcome).digest == stage.began["denied"].digest
    }
    assert {OUTCOME.decode(each.outcome).status for each in denied} == {
        Status.HELD,
        Status.REJECTED,
    }
    failed = check_statement(verifier, without(whole, denied)).failed
    assert failed is not None
    assert failed.name == "waits", "its money went and came back, so no balance tells"
