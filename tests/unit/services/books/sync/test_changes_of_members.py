"""The validator set for each block is derived from genesis through a chain of certified changes."""

from functools import cache

import pytest
from msgspec.structs import replace
from sqlalchemy import Connection

from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.node.core.replica import Replica
from tallystick.services.books.block_store.block_ranges import (
    blocks_from,
    epoch_steps_to,
    store_ranges,
)
from tallystick.services.books.block_store.receipts import ReceiptBuilder
from tallystick.services.books.certified_block import VerifiedRange
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import Database
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tests.books.runs import runs_of
from tests.unit.node.core.test_epoch_change import Epochs, settled


@cache
def changed() -> Replica:
    """Return a replica of a network that replaced a validator with its spare and then added
    another.
    """
    lab = Epochs(real=True)
    for raw in (lab.issue(), lab.activation(), lab.issue(), lab.change(joining=(8,)), lab.issue()):
        settled(lab, 0, raw)
        lab.pass_time(500)
    core = lab.core(0)
    assert core.ledger.members.epoch == 2
    return core


def checker() -> BlockRangeVerifier:
    first = changed().ledger.block(1)
    assert first is not None
    return BlockRangeVerifier(changed().ledger.genesis, 0, first.header.parent_link)


def test_runs_end_with_their_epoch_and_name_the_next_members() -> None:
    follower = checker()
    taken = [follower.take(data) for data in runs_of(changed())]
    assert (follower.epoch, follower.link) == (2, changed().ledger.link)
    steps = [run.closes for run in taken if run.closes is not None]
    assert steps == [changed().ledger.step_to(epoch) for epoch in (1, 2)]


def test_other_members_than_the_certified_ones_are_refused() -> None:
    follower, data = checker(), next(runs_of(changed()))
    run = BLOCK_RUN.decode(data)
    assert run.opens is not None
    fewer = replace(run.opens, members=run.opens.members[:-1])
    for opens in (None, fewer):
        spoiled = BLOCK_RUN.encode(replace(run, opens=opens))
        with pytest.raises(Refused):
            follower.take(spoiled)
    assert follower.take(data).closes is not None


async def test_receipts_of_every_epoch_verify_from_genesis(database: Database) -> None:
    ledger, follower = changed().ledger, checker()
    await database.write(initialize_books, ledger.genesis)
    runs: list[VerifiedRange] = [follower.take(data) for data in runs_of(changed())]
    await database.write(store_ranges, runs)

    def check(connection: Connection) -> set[int]:
        receipts, verifier, epochs, height = (
            ReceiptBuilder(connection),
            Verifier(ledger.genesis),
            set(),
            1,
        )
        while blocks := blocks_from(connection, height):
            for block in blocks:
                for index in range(len(block.bodies)):
                    verdict = verifier.receipt(receipts.at(Place(block.header.height, index)))
                    assert verdict.ok, verdict
                    epochs.add(block.header.epoch)
            height += len(blocks)
        return epochs

    assert await database.read(check) == {0, 1, 2}
    again = BlockRangeVerifier(
        ledger.genesis, ledger.height, ledger.link, await database.read(epoch_steps_to, 9)
    )
    assert again.epoch == 2
