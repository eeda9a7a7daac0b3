"""An in-process fraud test setup with no real clock: a ledger that requires scores, its index, the
service, and Alice's node.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace
from sqlalchemy import select

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NewLimit, NewRole
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import Database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.store.fraud_tables import NOTICES, Reason
from tallystick.services.fraud.attestations import ScoreAttester
from tallystick.services.fraud.score_recorder import ResultBuffer, recorded_until
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.stream_scorer import ScoringStream
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, Holder, Town, filled_books, town_genesis
from tests.books.waiting import people_decide
from tests.sim.crypto import spend_key
from tests.unit.services.fraud.made import strict

FRAUD_SCORE = 28
HIGH = 7_500


@dataclass
class Bank:
    town: Town
    alice: Holder
    bob: Holder
    speaker: Holder
    books: Books
    written: int
    """The number of blocks indexed so far."""

    async def start(self, watch: PaymentScorer | None = None) -> None:
        """Start a new service instance that resumes after the last recorded result."""
        watch = watch or PaymentScorer(strict())
        self.answers = ScoreRequestHandler(self.books, watch, ScoreAttester(self.town.genesis, self.speaker.account, self.signer))  # fmt: skip
        record = ResultBuffer(await self.books.database.read(recorded_until), HIGH)
        self.stream = ScoringStream(self.books, watch, record, self.answers)

    @property
    def signer(self) -> LocalSigner:
        return LocalSigner(spend_key(self.speaker.key).secret)

    async def books_learn(self) -> None:
        await self.books.database.write(BlockWriter().write, self.town.blocks[self.written :])
        self.written = len(self.town.blocks)

    async def catch_up(self, records: bool = True) -> None:
        """Index the latest blocks and let the service process them."""
        await self.books_learn()
        while not await self.stream.read_on():
            pass
        if records:
            await self.stream.write()

    async def pay(self, *amounts_minor: int, later_ms: int = 0) -> Sequence[Outcome]:
        """Send payments from Alice in one block, with their scores ordered first, and return the
        outcomes.
        """
        raws = [self.town.may_wait(self.alice, self.bob, each) for each in amounts_minor]
        self.town.seal(*await self.answers.scores(raws, self.town.now_ms))
        self.town.now_ms += later_ms
        return self.town.seal(*raws)

    async def notices(self) -> dict[int, tuple[int, bool, list[str]]]:
        """Map each alert's position to its score, whether the score is high, and its reasons."""
        rows = await self.books.database.read(lambda db: db.execute(select(NOTICES)).all())
        return {
            row.position: (row.score, row.is_high, [each.text for each in msgspec.json.decode(row.reasons, type=list[Reason])])
            for row in rows
        }  # fmt: skip


def position(outcome: Outcome) -> int:
    return Place(outcome.height, outcome.index).position


@asynccontextmanager
async def bank_in(database: Database, rule: ScoreRule) -> AsyncIterator[Bank]:
    """Yield a bank at which Alice has paid Bob small amounts for two weeks."""
    town = Town(replace(town_genesis(), governor=CENTRAL))
    alice, bob, speaker = town.open(ALDER), town.open(BIRCH), town.open(BIRCH)
    town.seal(town.issues(alice, 90_000_00))
    for day in range(14):
        town.now_ms += 86_400_000
        town.seal(town.pays(alice, bob, 20_00 + day))
    people_decide(town)
    limit = NewLimit(FRAUD_SCORE, "USD", 2, rule.limit, 0, ZERO)
    role = NewRole("score", speaker.account, 0, ZERO)
    (outcome,) = town.seal(town.changes(limits=(limit,), roles=(role,)))
    assert outcome.status == Status.SETTLED
    bank = Bank(town, alice, bob, speaker, await filled_books(database, town), len(town.blocks))
    await bank.start()
    yield bank
