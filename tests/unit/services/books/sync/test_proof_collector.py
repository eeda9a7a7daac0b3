"""Accounts with proven statements get a state proof twice a day, and failed requests are
retried.
"""

from dataclasses import dataclass, field

from sqlalchemy import Connection, select

from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.verifier import ACCOUNT_KEY
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.services.books.account_proofs import ACCOUNT_PROOFS, PROOF_EVERY_MS, enable_proofs
from tallystick.services.books.database import Database
from tallystick.services.books.sync.node_client import NoAnswer
from tallystick.services.books.sync.proof_collector import ProofCollector
from tests.books.ledgers import everyday, filled_books


@dataclass
class Nodes:
    """Fake nodes that prove a ledger's account records, except for the accounts in `silent`."""

    reader: LedgerReader
    silent: set[bytes] = field(default_factory=set)

    async def record(self, account: bytes) -> ProvenRecord:
        if account in self.silent:
            raise NoAnswer("no node answered")
        return self.reader.proven(ACCOUNT_KEY + account)


def kept(connection: Connection) -> list[bytes]:
    table = ACCOUNT_PROOFS.c
    return list(connection.scalars(select(table.account).where(table.height > 0)))


async def test_what_is_due_is_kept_and_the_rest_is_asked_for_again(database: Database) -> None:
    day = everyday()
    await filled_books(database, day.town)
    alice, bob = day.alice.account, day.bob.account
    nodes, now_ms = Nodes(LedgerReader(day.town.ledger), {alice}), day.town.now_ms
    keeping = ProofCollector(database, nodes, lambda: now_ms)
    for account in (alice, bob):
        await database.write(enable_proofs, account, now_ms)
    await keeping.keep_due()
    assert await database.read(kept) == [bob]
    nodes.silent.clear()
    await keeping.keep_due()
    assert sorted(await database.read(kept)) == sorted([alice, bob])

    now_ms += PROOF_EVERY_MS
    day.town.now_ms = now_ms
    day.town.seal()
    nodes.reader = LedgerReader(day.town.ledger)
    await keeping.keep_due()
    assert len(await database.read(kept)) == 4
