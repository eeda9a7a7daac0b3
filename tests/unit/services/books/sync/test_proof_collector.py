"""Accounts with proven statements get a state proof twice a day, and failed requests are
retried.
"""

from dataclasses import dataclass, field

from sqlalchemy import Connection, select

from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.services.books.index.account_proofs import PROOF_INTERVAL_MS, enable_proofs
from tallystick.services.books.sync.node_client import NodeRequestError
from tallystick.services.books.sync.proof_collector import ProofCollector
from tallystick.services.database.tables.permanent import ACCOUNT_PROOFS
from tallystick.services.sql.connections import Database
from tests.books.ledgers import build_everyday_scenario, load_books


@dataclass
class FakeProofSource:
    """Fake nodes that prove a ledger's account records, except for the accounts in `silent`."""

    reader: LedgerReader
    silent: set[bytes] = field(default_factory=set)

    async def record(self, account: bytes) -> ProvenRecord:
        if account in self.silent:
            raise NodeRequestError("no node answered")
        return self.reader.prove_record(ACCOUNT_KEY_PREFIX + account)


def accounts_with_proofs(connection: Connection) -> list[bytes]:
    columns = ACCOUNT_PROOFS.c
    return list(connection.scalars(select(columns.account).where(columns.height > 0)))


async def test_due_proofs_are_stored_and_failures_retried(database: Database) -> None:
    day = build_everyday_scenario()
    await load_books(database, day.fake_ledger)
    alice, bob = day.alice.account, day.bob.account
    nodes, now_ms = (
        FakeProofSource(LedgerReader(day.fake_ledger.ledger), {alice}),
        day.fake_ledger.now_ms,
    )
    collector = ProofCollector(database, nodes, lambda: now_ms)
    for account in (alice, bob):
        await database.write(enable_proofs, account, now_ms)
    await collector.collect_due_proofs()
    assert await database.read(accounts_with_proofs) == [bob]
    nodes.silent.clear()
    await collector.collect_due_proofs()
    assert sorted(await database.read(accounts_with_proofs)) == sorted([alice, bob])

    now_ms += PROOF_INTERVAL_MS
    day.fake_ledger.now_ms = now_ms
    day.fake_ledger.seal()
    nodes.reader = LedgerReader(day.fake_ledger.ledger)
    await collector.collect_due_proofs()
    assert len(await database.read(accounts_with_proofs)) == 4
