"""An in-process fraud test setup with no real clock: a ledger that requires scores, its index, the
service, and Alice's node.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

import msgspec
from sqlalchemy import select

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NewLimit, NewRole
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.fraud import NOTICES, Reason
from tallystick.services.fraud.attestations import ScoreAttester
from tallystick.services.fraud.score_recorder import ResultBuffer, read_recorded_position
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.stream_scorer import ScoringStream
from tallystick.services.sql.connections import Database
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.held_payment_scenario import people_decide
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    AccountHolder,
    FakeLedger,
    load_books,
)
from tests.sim.crypto import derive_spend_key
from tests.unit.services.fraud.trained_models import strict_model

FRAUD_SCORE = 28
HIGH_SCORE = 7_500


@dataclass
class FraudHarness:
    fake_ledger: FakeLedger
    alice: AccountHolder
    bob: AccountHolder
    attester: AccountHolder
    books: Books
    indexed_count: int
    """The number of blocks indexed so far."""

    async def start(self, watch: PaymentScorer | None = None) -> None:
        """Start a new service instance that resumes after the last recorded result."""
        watch = watch or PaymentScorer(strict_model())
        self.answers = ScoreRequestHandler(
            self.books,
            watch,
            ScoreAttester(self.fake_ledger.genesis, self.attester.account, self.signer),
        )
        results = ResultBuffer(await self.books.database.read(read_recorded_position), HIGH_SCORE)
        self.stream = ScoringStream(self.books, watch, results, self.answers)

    @property
    def signer(self) -> LocalSigner:
        return LocalSigner(derive_spend_key(self.attester.key).secret)

    async def index_new_blocks(self) -> None:
        await self.books.database.write(
            BlockWriter().write, self.fake_ledger.blocks[self.indexed_count :]
        )
        self.indexed_count = len(self.fake_ledger.blocks)

    async def catch_up(self, records: bool = True) -> None:
        """Index the latest blocks and let the service process them."""
        await self.index_new_blocks()
        while not await self.stream.process_next_batch():
            pass
        if records:
            await self.stream.write_results()

    async def pay(self, *amounts_minor: int, later_ms: int = 0) -> Sequence[Outcome]:
        """Send payments from Alice in one block, with their scores ordered first, and return the
        outcomes.
        """
        transactions = [
            self.fake_ledger.make_holdable_payment(self.alice, self.bob, amount_minor)
            for amount_minor in amounts_minor
        ]
        required = range(len(transactions))  # as a node states under a rule that waits for scores
        self.fake_ledger.seal(
            *await self.answers.score_payments(transactions, self.fake_ledger.now_ms, required)
        )
        self.fake_ledger.now_ms += later_ms
        return self.fake_ledger.seal(*transactions)

    async def read_alerts(self) -> dict[int, tuple[int, bool, list[str]]]:
        """Map each alert's position to its score, whether the score is high, and its reasons."""
        rows = await self.books.database.read(lambda db: db.execute(select(NOTICES)).all())
        return {
            row.position: (
                row.score,
                row.is_high,
                [reason.text for reason in msgspec.json.decode(row.reasons, type=list[Reason])],
            )
            for row in rows
        }


def outcome_position(outcome: Outcome) -> int:
    return LedgerPosition(outcome.height, outcome.index).position


@asynccontextmanager
async def fraud_harness(database: Database, rule: ScoreRule) -> AsyncIterator[FraudHarness]:
    """Yield a bank at which Alice has paid Bob small amounts for two weeks."""
    ledger = FakeLedger()
    alice, bob, attester = ledger.open(ALDER), ledger.open(BIRCH), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 90_000_00))
    for day in range(14):
        ledger.now_ms += 86_400_000
        ledger.seal(ledger.make_transfer(alice, bob, 20_00 + day))
    people_decide(ledger)
    limit = NewLimit(FRAUD_SCORE, "USD", 2, rule.limit, 0, ZERO)
    role = NewRole("score", attester.account, 0, ZERO)
    (outcome,) = ledger.seal(ledger.changes(limits=(limit,), roles=(role,)))
    assert outcome.status == Status.SETTLED
    bank = FraudHarness(
        ledger, alice, bob, attester, await load_books(database, ledger), len(ledger.blocks)
    )
    await bank.start()
    yield bank
