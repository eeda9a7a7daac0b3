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
    compute_asset_totals,
)
from tallystick.network.proofs.statement_verifier import check_statement
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX, Verifier
from tallystick.network.wire.genesis import account_id
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.services.books.index.account_proofs import store_proof
from tallystick.services.books.statements.periods import StatementPeriod, fetch_period_turnovers
from tallystick.services.books.statements.proofs import build_proven_statement
from tallystick.services.database.queries.statements import fetch_statement_totals
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tests.books.held_payment_scenario import build_held_payment_scenario
from tests.books.ledgers import ALDER, BIRCH, FakeLedger, load_books


def omit_entries(
    proven_statement: ProvenStatement, omitted: set[StatementEntry]
) -> ProvenStatement:
    """Return a copy of the statement without these entries."""
    blocks = [
        replace(block, entries=tuple(entry for entry in block.entries if entry not in omitted))
        for block in proven_statement.blocks
    ]
    return replace(proven_statement, blocks=tuple(block for block in blocks if block.entries))


async def test_statement_proof_must_include_held_payments(database: Database) -> None:
    records: list[ProvenRecord] = []

    def collect_records(ledger: FakeLedger) -> None:
        reader = LedgerReader(ledger.ledger)
        records.extend(
            reader.prove_record(ACCOUNT_KEY_PREFIX + account_id(ledger.ledger.chain, bank, 1))
            for bank in (ALDER, BIRCH)
        )

    scenario = build_held_payment_scenario(collect_records)
    books = await load_books(database, scenario.fake_ledger)
    for record in records:
        await database.write(store_proof, record)
    heights = [record.block.header.height for record in records[::2]]
    verifier = Verifier(scenario.fake_ledger.genesis)
    for holder, entry_count in ((scenario.alice, 5 + 4 + 2), (scenario.bob, 1 + 2)):
        bank = Viewer("a bank", participant=holder.bank)
        proven_statement = await build_proven_statement(
            books, bank, holder.account, heights[0] + 1, heights[-1]
        )
        verdict = check_statement(verifier, proven_statement)
        assert verdict.ok, verdict
        listed_entries = [entry for block in proven_statement.blocks for entry in block.entries]
        assert len(listed_entries) == entry_count
        totals = await books.run_query(
            fetch_statement_totals, bank, holder.account, heights[0] + 1, heights[-1]
        )
        period = StatementPeriod(heights[0] + 1, heights[-1])
        turnovers = await books.run_query(fetch_period_turnovers, holder.account, period, totals)
        for books_totals, proven_totals in zip(
            totals, compute_asset_totals(proven_statement), strict=True
        ):
            turnover = turnovers[proven_totals.asset]
            assert replace(proven_totals, returned_minor=0) == AssetTotals(
                books_totals.asset.code,
                books_totals.opening_minor,
                turnover.received_minor,
                turnover.paid_minor,
                books_totals.closing_minor,
                turnover.newly_reserved_minor,
            )
        rng = Random(3)
        random_subsets = [
            {entry for entry in listed_entries if rng.random() < 0.3} for _ in range(12)
        ]
        for omitted in [*map(set, combinations(listed_entries, 1)), *filter(None, random_subsets)]:
            assert not check_statement(verifier, omit_entries(proven_statement, omitted)).ok

    proven_statement = await build_proven_statement(
        books, Viewer("a", participant=ALDER), scenario.alice.account, heights[0] + 1, heights[-1]
    )
    denied_entries = {
        entry
        for block in proven_statement.blocks
        for entry in block.entries
        if OUTCOME.decode(entry.outcome).digest == scenario.began["denied"].digest
    }
    assert {OUTCOME.decode(entry.outcome).status for entry in denied_entries} == {
        Status.HELD,
        Status.REJECTED,
    }
    failed = check_statement(verifier, omit_entries(proven_statement, denied_entries)).failed
    assert failed is not None
    assert failed.name == "waits", "its money went and came back, so no balance tells"
