"""Validators that serve banks' feeds from an in-memory ledger, without HTTP."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from localnet.waiting import wait_until_async
from tallystick.network.proofs.block_range import BlockRangeResponse
from tallystick.network.proofs.feed_pages import (
    FEED_PAGE,
    FeedBlock,
    FeedPage,
    SignedFeedSummary,
    summarize_blocks,
)
from tallystick.network.proofs.trust import Trust
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.runtime.read_signer import ReadSigner
from tallystick.services.books.sync.block_follower import BlockFollower
from tallystick.services.books.sync.feed_source import BankFeed
from tallystick.services.books.sync.node_client import NodeRequestError
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.database.blocks.certified_block import VerifiedRange, blocks_from_page
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.shard import record_or_check_shard
from tallystick.services.sql.connections import Database
from tests.sim.crypto import Signer, VoteKeys

KEYS = VoteKeys(16, real=True)


def build_page(reader: LedgerReader, bank: int, first: int) -> FeedPage:
    """Return the unsigned page that starts at block `first`."""
    return _run_builder(reader, bank, first, None).build_page()


def _run_builder(reader: LedgerReader, bank: int, first: int, last: int | None):
    builder = reader.create_feed_builder(bank, first, last)
    while not builder.add_cached_blocks():
        builder.add_stored_blocks()
    return builder


def iter_pages(ledger: Ledger, bank: int, first: int = 1) -> Iterator[FeedPage]:
    """Yield a bank's unsigned pages from block `first` to the last one."""
    reader = LedgerReader(ledger)
    while first <= ledger.height:
        page = build_page(reader, bank, first)
        yield page
        first += len(page.blocks)


def list_feed_ranges(ledger: Ledger, bank: int, first: int = 1) -> list[VerifiedRange]:
    """Return a bank's pages as the follower passes them to the block writer."""
    return [
        VerifiedRange(
            FEED_PAGE.encode(page),
            blocks_from_page(page),
            page.opens and ledger.get_epoch_step(page.opens.epoch),
        )
        for page in iter_pages(ledger, bank, first)
    ]


@dataclass
class FeedValidator:
    """One validator. With `tamper`, it alters each block, and signs the result."""

    ledger: Ledger
    bank: int
    node: int
    tamper: Callable[[FeedBlock], FeedBlock] | None = None
    cosigns_falsely: bool = False
    is_down: bool = False

    def __post_init__(self) -> None:
        self.name = f"node-{self.node}"
        self.reader = LedgerReader(self.ledger)
        self.signer = ReadSigner(Signer(NodeId(self.node), KEYS), self.ledger, lambda: False)

    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        if self.is_down:
            raise NodeRequestError(f"{self.name} is down")
        if wait_ms:
            await wait_until_async(lambda: self.ledger.height >= first, timeout_s=math.inf)
        page = build_page(self.reader, self.bank, first)
        blocks = tuple(map(self.tamper, page.blocks)) if self.tamper else page.blocks
        signed = self.sign(summarize_blocks(self.bank, blocks))
        page = replace(page, blocks=blocks, cosignatures=(signed.cosignature,))
        return BlockRangeResponse(self.ledger.height, msgspec.Raw(FEED_PAGE.encode(page)))

    def cosign(self, first: int, last: int) -> SignedFeedSummary:
        if self.is_down:
            raise NodeRequestError(f"{self.name} is down")
        summary = _run_builder(self.reader, self.bank, first, last).summarize()
        return self.sign(replace(summary, digest=bytes(32)) if self.cosigns_falsely else summary)

    def sign(self, summary) -> SignedFeedSummary:
        statement = summary.build_statement(self.ledger.chain, self.ledger.genesis.lane)
        return SignedFeedSummary(summary, self.signer.sign_statement(statement))


@dataclass
class FeedNetwork:
    """The validators of one ledger, as one bank's books service reaches them."""

    ledger: Ledger
    bank: int
    validators: list[FeedValidator] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.validators += [
            FeedValidator(self.ledger, self.bank, node) for node in self.ledger.members.ids
        ]

    @property
    def names(self) -> Sequence[str]:
        return [validator.name for validator in self.validators]

    async def fetch_feed_summary(self, name: str, first: int, last: int) -> SignedFeedSummary:
        return self.validators[self.names.index(name)].cosign(first, last)

    async def update_trust(self, trust: Trust, epoch: int | None) -> None:
        trust.extend(LedgerReader(self.ledger).read_epoch_page(1).epochs)

    @asynccontextmanager
    async def follow(self, database: Database) -> AsyncIterator[None]:
        """Run the bank's follower on a database."""
        genesis, selector = replace(self.ledger.genesis), NodeSelector(self.validators)
        await database.write(initialize_books, genesis)
        await database.write(record_or_check_shard, genesis, [str(self.bank)])
        feed = BankFeed(genesis, self.bank, self, selector, database)
        follower = BlockFollower(genesis, selector, database, range_source=feed)
        task = asyncio.create_task(follower.run())
        try:
            yield
            assert not task.done(), task.exception()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
