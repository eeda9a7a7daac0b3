"""Ages a ledger with only the rows that a running node reads, which is far faster than real blocks.

Such a ledger starts, settles payments and serves proofs, but fails `ledger verify`.
"""

from collections.abc import Callable
from random import Random
from typing import Final

import msgspec
from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.network.proofs.merkle import Peaks
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import Header, compute_link
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.ids import Link
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ports import Pairs
from tallystick.node.maintenance.ports import WritableStore

ROWS_PER_WRITE: Final = 50_000


def generate_hashes(count: int, seed: int = 0) -> list[bytes]:
    data = Random(seed).randbytes(32 * count)
    return [data[offset : offset + 32] for offset in range(0, len(data), 32)]


def add_block_hashes(
    ledger: Ledger, store: WritableStore, count: int, certify: Callable[[Header, Link], Certificate]
) -> Certificate:
    """Store `count` block hashes and the last of their blocks, and return its certificate.

    The ledger's last block must be empty. Load a new `Ledger` afterwards.
    """
    template = require_present(ledger.block(ledger.height), "the ledger has no block")
    store.write([ledger.rows.drain()])
    peaks = Peaks(ledger.height + 1, ledger.blocks.history.peaks(ledger.height + 1))
    last_height = ledger.height + count
    block_hashes: list[bytes] = [ledger.link]
    for start in range(ledger.height + 1, last_height, ROWS_PER_WRITE):
        block_hashes = generate_hashes(min(ROWS_PER_WRITE, last_height - start), seed=start)
        rows: Pairs = {
            schema.height_key(schema.LINK, height): block_hash
            for height, block_hash in enumerate(block_hashes, start)
        }
        store.write([rows])
        peaks.extend(leaf_hashes(block_hashes))
    header = replace(
        template.header, height=last_height, parent_link=block_hashes[-1], history_root=peaks.root()
    )
    last_hash = compute_link(header, template.result)
    record = BlockRecord(header, template.result, certify(header, last_hash), (), ())
    rows = {
        schema.height_key(schema.BLOCK, last_height): msgspec.msgpack.encode(record),
        schema.height_key(schema.LINK, last_height): last_hash,
        schema.FINAL: last_height.to_bytes(8, "big") + last_hash,
    }
    store.write([rows])
    return record.certificate


def add_used_ids(store: WritableStore, account: bytes, count: int, time_ms: int) -> None:
    """Store the id rows of `count` transactions, unsorted so that the levels on disk overlap."""
    prefix = schema.TAKEN + account
    row = bytes(32) + schema.pack_position(1, 0, time_ms)
    for start in range(0, count, ROWS_PER_WRITE):
        ids = generate_hashes(min(ROWS_PER_WRITE, count - start), seed=start)
        store.write([{prefix + payment_id: row for payment_id in ids}])
