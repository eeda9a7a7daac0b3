"""Generates millions of payments in minutes, for benchmarks of the books service.

The blocks have a realistic format and size, but are neither executed nor signed. Only
`services.books.index.projection` accepts them, because they have no valid certificates, roots or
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
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.database.blocks.certified_block import Block
from tallystick.services.database.generations.table_generations import (
    initialize_books,
    read_generation_state,
)
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import START_MS, make_test_genesis

PAYMENTS_PER_BLOCK: Final = 500
BLOCKS_PER_WRITE: Final = 20
"""The number of blocks per database transaction."""
BUSY_CUSTOMER_SHARE: Final = 0.6
"""The fraction of payments in which the first customer is the payer or the payee."""
WITNESS: Final = (Witness(0, b"\x02" + bytes(range(32)), bytes(range(64))),)
FINDINGS: Final = (
    Finding(1, 1, 0, 100, 500_000, 499_900),
    Finding(4, 1, 0, 100, 2_000_000, 1_999_900),
)


class BlockGenerator:
    """Generates consecutive blocks in which `customers` accounts are opened and funded, and then
    pay each other.
    """

    def __init__(self, genesis: Genesis, link: bytes, customer_count: int = 10_000) -> None:
        self._chain = chain_of(genesis_hash(genesis))
        self._rng = Random(1)
        self._link, self._height = link, 0
        self._count = 0
        bank = ParticipantId(2)
        self._customers = [
            account_id(self._chain, bank, serial) for serial in range(1, customer_count + 1)
        ]
        self._root = account_id(self._chain, bank, 0)

    def iter_blocks(self, payments: int) -> Iterator[Block]:
        """Yield blocks until `payments` payments have been generated."""
        customers = self._customers
        for start in range(0, len(customers), PAYMENTS_PER_BLOCK):
            yield self._make_block(
                [
                    self._make_open_account(account)
                    for account in customers[start : start + PAYMENTS_PER_BLOCK]
                ]
            )
        for start in range(0, len(customers), PAYMENTS_PER_BLOCK):
            yield self._make_block(
                [
                    self._make_issue(account)
                    for account in customers[start : start + PAYMENTS_PER_BLOCK]
                ]
            )
        for start in range(0, payments, PAYMENTS_PER_BLOCK):
            yield self._make_block(
                [self._make_transfer() for _ in range(min(PAYMENTS_PER_BLOCK, payments - start))]
            )

    def _make_block(self, pairs: list[tuple[OpenAccount | Issue | Transfer, Outcome]]) -> Block:
        self._height += 1
        header = Header(
            1,
            self._chain,
            0,
            0,
            self._height,
            self._link,
            ZERO,
            START_MS + 500 * self._height,
            0,
            ZERO,
        )
        self._link = Link(self._height.to_bytes(32, "big"))
        encode = OUTCOME.encode
        outcomes = [
            encode(replace(outcome, height=self._height, index=index))
            for index, (_, outcome) in enumerate(pairs)
        ]
        bodies = tuple([TRANSACTION.encode(transaction) for transaction, _ in pairs])
        return Block(header, Result(ZERO, ZERO), self._link, bodies, tuple(outcomes))

    def _make_outcome(
        self, kind: int, account: AccountId, id_: bytes, opened: bytes = b""
    ) -> Outcome:
        digest, findings = self._rng.randbytes(32), FINDINGS if kind == 3 else ()
        return Outcome(
            1,
            0,
            0,
            0,
            0,
            digest,
            digest,
            kind,
            account,
            id_,
            Status.SETTLED,
            True,
            0,
            findings,
            opened,
        )

    def _make_open_account(self, account: AccountId) -> tuple[OpenAccount, Outcome]:
        id_ = PaymentId(self._rng.randbytes(32))
        key = bytes.fromhex("0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798")
        opening = OpenAccount(
            self._chain, 0, self._root, id_, START_MS, ZERO, (key,), 1, 2, bytes(16), WITNESS
        )
        return opening, self._make_outcome(1, self._root, id_, account)

    def _make_issue(self, account: AccountId) -> tuple[Issue, Outcome]:
        id_ = PaymentId(self._rng.randbytes(32))
        issue = Issue(
            self._chain, 0, self._root, id_, START_MS, ZERO, account, "USD", 10**12, WITNESS
        )
        return issue, self._make_outcome(2, self._root, id_)

    def _make_transfer(self) -> tuple[Transfer, Outcome]:
        rng, busy_customer = self._rng, self._customers[0]
        payer, payee = rng.choice(self._customers), rng.choice(self._customers)
        chance = rng.random()
        if chance < BUSY_CUSTOMER_SHARE / 2:
            payer = busy_customer
        elif chance < BUSY_CUSTOMER_SHARE:
            payee = busy_customer
        id_ = PaymentId(rng.randbytes(32))
        payment = Transfer(
            self._chain,
            0,
            payer,
            id_,
            START_MS,
            ZERO,
            payee,
            "USD",
            rng.randint(1, 100_000),
            0,
            WITNESS,
        )
        return payment, self._make_outcome(3, payer, id_)


async def fill_database(url: str, payment_count: int) -> None:
    """Fill an empty database, and print the cost per payment."""
    genesis, database, writer = make_test_genesis(), open_database(url), BlockWriter()
    await database.write(initialize_books, genesis)
    generation = await database.write(read_generation_state)
    assert generation is not None
    spent_s, written_count, pending_blocks = 0.0, 0, list[Block]()

    async def write_pending() -> None:
        nonlocal spent_s, written_count
        started_s = time.process_time()
        await database.write(writer.write, pending_blocks)
        elapsed_s = time.process_time() - started_s
        spent_s, written_count = (
            spent_s + elapsed_s,
            written_count + sum(len(block.bodies) for block in pending_blocks),
        )
        if not write_count % 20:
            print(
                f"{written_count:>9,} payments: {elapsed_s / len(pending_blocks) / PAYMENTS_PER_BLOCK * 1e6:.1f} us each now, {spent_s / written_count * 1e6:.1f} on average",
                flush=True,
            )
        pending_blocks.clear()

    write_count = 0
    for block in BlockGenerator(genesis, generation.link).iter_blocks(payment_count):
        pending_blocks.append(block)
        if len(pending_blocks) == BLOCKS_PER_WRITE:
            write_count += 1
            await write_pending()
    await write_pending()
    await database.close()


if __name__ == "__main__":
    asyncio.run(fill_database(sys.argv[1], int(sys.argv[2])))
