"""Generates millions of payments in minutes, for benchmarks of the books service.

The blocks have a realistic format and size, but are neither executed nor signed. Only
`services.books.projection` accepts them, because they have no valid certificates, roots or
signatures. Use `ledgers` for real blocks.

    python -m tests.books.volumes sqlite:///big.sqlite 1000000
"""

import asyncio
import sys
import time
from collections.abc import Iterator
from random import Random
from typing import Final

from msgspec.structs import replace

from tallystick.network.proofs.receipts import OUTCOME, Finding, Outcome, Status
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import Genesis, account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import AccountId, Link, ParticipantId, PaymentId
from tallystick.network.wire.transactions import Issue, OpenAccount, Transfer, Witness
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.services.books.certified_block import Block
from tallystick.services.books.database import open_database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import (
    generation_state,
    initialize_books,
)
from tests.books.ledgers import START_MS, town_genesis

PER_BLOCK: Final = 500
TOGETHER: Final = 20
"""The number of blocks per database transaction."""
BUSY: Final = 0.6
"""The fraction of payments in which the first customer is the payer or the payee."""
WITNESS: Final = (Witness(0, b"\x02" + bytes(range(32)), bytes(range(64))),)
FINDINGS: Final = (
    Finding(1, 1, 0, 100, 500_000, 499_900),
    Finding(4, 1, 0, 100, 2_000_000, 1_999_900),
)


class Volume:
    """Generates consecutive blocks in which `customers` accounts are opened and funded, and then
    pay each other.
    """

    def __init__(self, genesis: Genesis, link: bytes, customers: int = 10_000) -> None:
        self._chain = chain_of(genesis_hash(genesis))
        self._draw = Random(1)
        self._link, self._height = link, 0
        self._count = 0
        bank = ParticipantId(2)
        self._customers = [
            account_id(self._chain, bank, serial) for serial in range(1, customers + 1)
        ]
        self._root = account_id(self._chain, bank, 0)

    def blocks(self, payments: int) -> Iterator[Block]:
        """Yield blocks until `payments` payments have been generated."""
        every = self._customers
        for begin in range(0, len(every), PER_BLOCK):
            yield self._block([self._opens(each) for each in every[begin : begin + PER_BLOCK]])
        for begin in range(0, len(every), PER_BLOCK):
            yield self._block([self._issues(each) for each in every[begin : begin + PER_BLOCK]])
        for begin in range(0, payments, PER_BLOCK):
            yield self._block([self._pays() for _ in range(min(PER_BLOCK, payments - begin))])

    def _block(self, pairs: list[tuple[OpenAccount | Issue | Transfer, Outcome]]) -> Block:
        self._height += 1
        header = Header(1, self._chain, 0, 0, self._height, self._link, ZERO, START_MS + 500 * self._height, 0, ZERO)  # fmt: skip
        self._link = Link(self._height.to_bytes(32, "big"))
        encode = OUTCOME.encode
        outcomes = [encode(replace(outcome, height=self._height, index=at)) for at, (_, outcome) in enumerate(pairs)]  # fmt: skip
        bodies = tuple([TRANSACTION.encode(transaction) for transaction, _ in pairs])
        return Block(header, Result(ZERO, ZERO), self._link, bodies, tuple(outcomes))

    def _outcome(self, kind: int, account: AccountId, id_: bytes, opened: bytes = b"") -> Outcome:
        digest, findings = self._draw.randbytes(32), FINDINGS if kind == 3 else ()
        return Outcome(1, 0, 0, 0, 0, digest, digest, kind, account, id_, Status.SETTLED, True, 0, findings, opened)  # fmt: skip

    def _opens(self, account: AccountId) -> tuple[OpenAccount, Outcome]:
        id_ = PaymentId(self._draw.randbytes(32))
        key = bytes.fromhex("0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798")
        opening = OpenAccount(self._chain, 0, self._root, id_, START_MS, ZERO, (key,), 1, 2, bytes(16), WITNESS)  # fmt: skip
        return opening, self._outcome(1, self._root, id_, account)

    def _issues(self, account: AccountId) -> tuple[Issue, Outcome]:
        id_ = PaymentId(self._draw.randbytes(32))
        issue = Issue(self._chain, 0, self._root, id_, START_MS, ZERO, account, "USD", 10**12, WITNESS)  # fmt: skip
        return issue, self._outcome(2, self._root, id_)

    def _pays(self) -> tuple[Transfer, Outcome]:
        draw, busy = self._draw, self._customers[0]
        payer, payee = draw.choice(self._customers), draw.choice(self._customers)
        chance = draw.random()
        if chance < BUSY / 2:
            payer = busy
        elif chance < BUSY:
            payee = busy
        id_ = PaymentId(draw.randbytes(32))
        payment = Transfer(self._chain, 0, payer, id_, START_MS, ZERO, payee, "USD", draw.randint(1, 100_000), 0, WITNESS)  # fmt: skip
        return payment, self._outcome(3, payer, id_)


async def fill(url: str, payments: int) -> None:
    """Fill an empty database, and print the cost per payment."""
    genesis, database, writer = town_genesis(), open_database(url), BlockWriter()
    await database.write(initialize_books, genesis)
    begun = await database.write(generation_state)
    assert begun is not None
    spent_s, written, waiting = 0.0, 0, list[Block]()

    async def write() -> None:
        nonlocal spent_s, written
        before = time.process_time()
        await database.write(writer.write, waiting)
        took_s = time.process_time() - before
        spent_s, written = spent_s + took_s, written + sum(len(each.bodies) for each in waiting)
        if not writer_turns % 20:
            print(f"{written:>9,} payments: {took_s / len(waiting) / PER_BLOCK * 1e6:.1f} us each now, {spent_s / written * 1e6:.1f} on average", flush=True)  # fmt: skip
        waiting.clear()

    writer_turns = 0
    for block in Volume(genesis, begun.link).blocks(payments):
        waiting.append(block)
        if len(waiting) == TOGETHER:
            writer_turns += 1
            await write()
    await write()
    await database.close()


if __name__ == "__main__":
    asyncio.run(fill(sys.argv[1], int(sys.argv[2])))
