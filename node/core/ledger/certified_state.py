"""The ledger state as of the last final block, including accounts, used idempotency keys and the
Merkle tree whose root the validators sign.

It also contains the other state records and the expiry windows, which group transactions by
deadline. `accounts` and `records` decide which parts stay in memory. Execution is in `contracts`,
and non-final blocks are in `node.core.ledger.speculative_state`.
"""

from collections import Counter
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from hashlib import sha256

import msgspec

from tallystick.common.errors import require_present
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, Account, BlockResult
from tallystick.network.proofs.expiry_windows import OPEN_WINDOW, WINDOWS_KEY, window_key
from tallystick.network.proofs.state_map import StateMap, leaf_hash
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.transactions import ChangePolicy
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import (
    AccountCache,
    AccountRow,
    compute_account_leaves,
    decode_row,
)
from tallystick.node.core.ledger.records import Records
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.ledger.state_loader import iter_state_leaves
from tallystick.node.core.ledger.used_ids import UsedIds
from tallystick.node.core.ledger.window_closure import Windows, window_keys_before
from tallystick.node.core.ledger.write_buffer import WriteBuffer
from tallystick.node.core.ports import Pairs

_encode = msgspec.msgpack.Encoder().encode


class CertifiedState:
    """The certified state of one ledger. Only `apply` modifies it."""

    __slots__ = (
        "_rejected_deadlines",
        "_rows",
        "account",
        "accounts",
        "find_used_ids",
        "ids",
        "map",
        "netting_totals",
        "record",
        "records",
        "windows",
    )

    def __init__(self, rows: WriteBuffer, highest: Callable[[], int], reserved_ms: int) -> None:
        """Create an empty ledger state on top of the database.

        See `UsedIds` for `highest` and `reserved_ms`.
        """
        self._rows = rows
        self.map = StateMap()
        self.accounts = AccountCache(rows.get, rows.get_many)
        self.account: Callable[[bytes], Account | None] = self.accounts.get
        self.ids = UsedIds(rows.get, rows.find_missing_keys, highest, reserved_ms)
        self.find_used_ids = self.ids.find_used_ids
        self.records = Records(rows.get, self.map)
        self.record: Callable[[bytes], bytes | None] = self.records.get
        """Returns a state record other than an account, or None."""
        self.windows = Windows(self.record, rows.get)
        self.netting_totals: Counter[tuple[str, str]] = Counter()
        """What the netting passes have done since startup, by asset and measure. For metrics."""
        self._rejected_deadlines: dict[bytes, int] = {}
        """Maps the body id of each transaction that was rejected without consuming its id to its
        valid_until_ms. An entry is kept until that deadline.
        """

    # -- Reads -------------------------------------------------------------------------------------

    @property
    def root(self) -> bytes:
        return self.map.root

    def find_used_id(self, key: bytes) -> tuple[bytes, int, int] | None:
        """Return the digest, block height and index of the transaction that used an idempotency
        key, or None if the key is unused.

        `key` is the account followed by the transaction's id.
        """
        stored = self._rows.get(schema.TAKEN + key)
        return None if stored is None else (stored[:32], *schema.unpack_position(stored, 32)[:2])

    def find_resolution_position(self, digest: bytes) -> tuple[int, int] | None:
        """Return the block height and index at which a payment held for review was resolved, or
        None if it has not been.
        """
        stored = self._rows.get(schema.ENDED + digest)
        return None if stored is None else schema.unpack_position(stored, 0)[:2]

    def was_rejected_without_id(self, body_id: bytes) -> bool:
        """Return whether the transaction was rejected in a block without using up its idempotency
        key. The same transaction cannot be included again, but another one may use the key.
        """
        return body_id in self._rejected_deadlines

    def find_rejected_without_id(self, body_ids: AbstractSet[bytes]) -> AbstractSet[bytes]:
        """Return the given transactions that were rejected in a block without using up their
        idempotency keys.
        """
        return self._rejected_deadlines.keys() & body_ids

    def find_rejection_position(self, body_id: bytes) -> tuple[int, int] | None:
        """Return the block height and index of a transaction that was rejected without using up its
        idempotency key, or None if there is no such transaction.
        """
        stored = self._rows.get(schema.REJECTED + body_id)
        return None if stored is None else schema.unpack_position(stored, 0)[:2]

    # -- Updates -----------------------------------------------------------------------------------

    def initialize(self, first: BlockResult) -> None:
        """Initialize the state from the genesis document."""
        rows, leaves = build_rows_and_leaves(first, 0)
        self._rows.unsaved.update(rows)
        self.map.commit(self.map.create_layer(None, leaves))
        self.accounts.update(first.accounts)
        self.records.update(first.records)
        self.windows.drop_closed_windows()

    def load_state_tree(self) -> None:
        """Build the state Merkle tree from the accounts and other state entries in the database."""
        store = self._rows.store
        self.map.load(
            iter_state_leaves(
                store, lambda _, stored: decode_row(stored), self.records.index_loaded_record
            )
        )

    def load(self, time_ms: int) -> None:
        """Load the in-memory state other than the Merkle tree from the database at startup.

        `time_ms` is the timestamp of the last final block.
        """
        # Decode it now. Otherwise a record that this release cannot read would stop the network
        # later, at the next validator set change.
        MEMBERSHIP.decode(
            require_present(self.record(MEMBERS_KEY), "the ledger has no validator set record")
        )
        for key, value in self._rows.store.scan(schema.REJECTED):
            _, _, valid_until_ms = schema.unpack_position(value, 0)
            if valid_until_ms >= time_ms:
                body_id = key[1:]  # without the table prefix
                self._rejected_deadlines[body_id] = valid_until_ms
        self.windows.drop_closed_windows()

    def apply(self, layer: Layer) -> None:
        """Apply the changes of a block that has become final. Its rows are written with the next
        write batch.
        """
        changes = layer.changes
        writes = self._rows.unsaved
        height = layer.header.height
        time_ms = layer.header.time_ms
        used_ids = changes.used_ids
        self.map.commit(layer.state)
        writes.update(layer.rows)
        used_ids_table = schema.TAKEN
        pack_position = schema.pack_position
        writes.update(
            {
                used_ids_table + body.key: body.digest + pack_position(height, index, time_ms)
                for index, body in enumerate(layer.bodies)
                if used_ids.get(body.key) == body.digest
            }
        )
        self._record_rejections_without_id(layer)
        self.ids.unwatch(used_ids)
        self.accounts.update(changes.accounts)
        self.records.update(changes.records)
        if ChangePolicy in {type(body.transaction) for body in layer.bodies}:
            self.records.detect_attested_limits(changes.records.items())
        for index, ended_payment in enumerate(changes.resolved_payments, start=len(layer.bodies)):
            writes[schema.ENDED + ended_payment.digest] = pack_position(height, index, time_ms)
        for netting_pass in changes.passes:
            self.netting_totals[netting_pass.asset, "passes"] += 1
            self.netting_totals[netting_pass.asset, "steps"] += netting_pass.steps
            self.netting_totals[netting_pass.asset, "settled"] += netting_pass.settled
            self.netting_totals[netting_pass.asset, "unsettled"] += netting_pass.unsettled
        if WINDOWS_KEY in changes.records:
            self.windows.drop_closed_windows()
            for key in window_keys_before(self.windows.oldest_ms, changes.records):
                del self.records.cached[key]
        self.windows.preload_next_window()

    def _record_rejections_without_id(self, layer: Layer) -> None:
        """Store the block's rejections that used no id, and periodically forget expired ones."""
        rejected_ids = layer.changes.rejected_without_id
        indexes: dict[BodyId, int] = {}
        if rejected_ids:
            indexes = {body.body_id: position for position, body in enumerate(layer.bodies)}
        for body_id in rejected_ids:
            index = indexes[BodyId(body_id)]
            valid_until_ms = layer.bodies[index].transaction.valid_until_ms
            self._rejected_deadlines[body_id] = valid_until_ms
            row = schema.pack_position(layer.header.height, index, valid_until_ms)
            self._rows.unsaved[schema.REJECTED + body_id] = row
        if layer.header.height % 256 == 0:
            time_ms = layer.header.time_ms
            self._rejected_deadlines = {
                body_id: deadline_ms
                for body_id, deadline_ms in self._rejected_deadlines.items()
                if deadline_ms >= time_ms
            }


def build_rows_and_leaves(
    changes: BlockResult, height: int
) -> tuple[Pairs, dict[bytes, bytes | None]]:
    """Return the database writes and the Merkle tree updates for a block's state changes. A value
    of None marks a deletion.
    """
    rows: Pairs = {}
    account_rows: list[tuple[bytes, AccountRow]] = []
    for account_id, account in changes.accounts.items():
        row = AccountRow(height, account.seed, account.encode())
        rows[schema.ACCOUNT + account_id] = _encode(row)
        account_rows.append((account_id, row))
    leaves: dict[bytes, bytes | None] = {**compute_account_leaves(account_rows)}
    for key, value in changes.records.items():
        rows[schema.RECORD + key] = value
        leaves[sha256(key).digest()] = None if value is None else leaf_hash(key, value, ZERO)
    for start_ms, entries in changes.replay_entries.items():
        record = changes.records[window_key(start_ms)]
        open_window = OPEN_WINDOW.decode(require_present(record, "the expiry window has no record"))
        rows[schema.window_row_key(start_ms, open_window.blocks - 1)] = entries
    return rows, leaves
