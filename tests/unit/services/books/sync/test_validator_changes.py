"""The validator set for each block is derived from genesis through a chain of certified changes."""

import pytest
from msgspec.structs import replace
from sqlalchemy import Connection

from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.database.blocks.block_ranges import (
    load_blocks_from,
    load_validator_set_changes,
    store_ranges,
)
from tallystick.services.database.blocks.certified_block import VerifiedRange
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.sql.connections import Database
from tests.books.block_ranges import iter_encoded_ranges
from tests.unit.services.books.sync.followers import replica_with_two_changes


def build_verifier() -> BlockRangeVerifier:
    first_block = replica_with_two_changes().ledger.block(1)
    assert first_block is not None
    return BlockRangeVerifier(
        replica_with_two_changes().ledger.genesis, 0, first_block.header.parent_link
    )


def test_block_ranges_end_at_epoch_boundary_and_list_next_validators() -> None:
    verifier = build_verifier()
    ranges = [
        verifier.verify_next_range(data) for data in iter_encoded_ranges(replica_with_two_changes())
    ]
    assert (verifier.epoch, verifier.link) == (2, replica_with_two_changes().ledger.link)
    steps = [verified.epoch_step for verified in ranges if verified.epoch_step is not None]
    assert steps == [replica_with_two_changes().ledger.get_epoch_step(epoch) for epoch in (1, 2)]


def test_uncertified_validator_set_is_refused() -> None:
    verifier, data = build_verifier(), next(iter_encoded_ranges(replica_with_two_changes()))
    run = BLOCK_RUN.decode(data)
    assert run.opens is not None
    smaller_set = replace(run.opens, members=run.opens.members[:-1])
    for opens in (None, smaller_set):
        tampered = BLOCK_RUN.encode(replace(run, opens=opens))
        with pytest.raises(Refused):
            verifier.verify_next_range(tampered)
    assert verifier.verify_next_range(data).epoch_step is not None


async def test_receipts_of_every_epoch_verify_from_genesis(database: Database) -> None:
    ledger, verifier = replica_with_two_changes().ledger, build_verifier()
    await database.write(initialize_books, ledger.genesis)
    ranges: list[VerifiedRange] = [
        verifier.verify_next_range(data) for data in iter_encoded_ranges(replica_with_two_changes())
    ]
    await database.write(store_ranges, ranges)

    def verify_all_receipts(connection: Connection) -> set[int]:
        receipts, verifier, epochs, height = (
            ReceiptBuilder(connection),
            Verifier(ledger.genesis),
            set(),
            1,
        )
        while blocks := load_blocks_from(connection, height):
            for block in blocks:
                for index in range(len(block.bodies)):
                    verification = verifier.receipt(
                        receipts.build_receipt(LedgerPosition(block.header.height, index))
                    )
                    assert verification.ok, verification
                    epochs.add(block.header.epoch)
            height += len(blocks)
        return epochs

    assert await database.read(verify_all_receipts) == {0, 1, 2}
    resumed = BlockRangeVerifier(
        ledger.genesis,
        ledger.height,
        ledger.link,
        await database.read(load_validator_set_changes, 9),
    )
    assert resumed.epoch == 2
