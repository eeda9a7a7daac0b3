"""Reads the ledger state from the database at startup in order to rebuild the state Merkle tree.

Every account and state record becomes a leaf. Rows are read in small groups in disk order, so
startup needs little more memory than normal operation. `node.core.ledger.ledger` and
`node.maintenance.verify.chain_checks` compare the resulting root with the last certified one.
"""

from collections.abc import Callable, Iterator
from hashlib import sha256
from itertools import islice
from typing import Final

from tallystick.common.errors import InvariantError, OperationalError
from tallystick.contracts.protocol_levels import LEVEL, LEVEL_KEY, NEWEST, unsupported_level_message
from tallystick.network.proofs.state_map import StateMap, leaf_hash
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import AccountRow, compute_account_leaves, decode_row
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ports import Store

ACCOUNTS_PER_BATCH: Final = 256
"""Number of accounts whose leaves are hashed in one batch."""


def iter_state_leaves(
    store: Store,
    decode_account: Callable[[bytes, bytes], AccountRow],
    on_record: Callable[[bytes, bytes], None] = lambda key, value: None,
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the Merkle leaf of every account and other state entry in the database, as (key hash,
    leaf hash) in no particular order.

    `decode_account` is called with each account's id and stored row, and returns the decoded row.
    `on_record` is called with the key and value of every other state entry.
    """
    # The first byte of a database key is its table's prefix.
    rows = ((key[1:], decode_account(key[1:], row)) for key, row in store.scan(schema.ACCOUNT))
    while batch := list(islice(rows, ACCOUNTS_PER_BATCH)):
        yield from compute_account_leaves(batch).items()
    for key, value in store.scan(schema.RECORD):
        record_key = key[1:]
        on_record(record_key, value)
        yield sha256(record_key).digest(), leaf_hash(record_key, value)


def check_network(store: Store, genesis: Genesis) -> None:
    """Raise `OperationalError` if the ledger does not belong to the genesis file's network, or is
    at a protocol level that this release does not support.

    A ledger whose last final block is unreadable passes this check, because other checks report
    that damage.
    """
    chain = chain_of(genesis_hash(genesis))
    try:
        final_row = store.get(schema.FINAL) or b""
        final_height = int.from_bytes(final_row[:8], "big")
        block_row = store.get(schema.height_key(schema.BLOCK, final_height))
        block = None if block_row is None else BLOCK_RECORD.decode(block_row)
        stored_chain = chain if block is None else block.header.chain
        level_record = store.get(schema.RECORD + LEVEL_KEY)
        level = 1 if level_record is None else LEVEL.decode(level_record).level
    except (OperationalError, Refused, ValueError):
        return
    if stored_chain != chain:
        raise OperationalError(
            f"this ledger belongs to a different network (chain {stored_chain}) than the genesis "
            f"file (chain {chain}). Use the genesis file that the ledger was created with; the "
            "ledger is not damaged"
        )
    if level > NEWEST and block is not None and not _differs_from(store, block.result.state_root):
        raise OperationalError(unsupported_level_message(level))


def _differs_from(store: Store, state_root: bytes) -> bool:
    """Return whether the stored state is readable, and is not the certified one. Its level may then
    be wrong too. A newer release may have stored accounts that this one cannot read.
    """
    state = StateMap()
    try:
        state.load(iter_state_leaves(store, lambda _, stored: decode_row(stored)))
    except (OperationalError, InvariantError, ValueError):
        return False
    return state.root != state_root
