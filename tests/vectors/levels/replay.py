"""Replays a golden history and computes one digest per block over everything that the block
changed.

The digests are chained, so the last one identifies the whole history. It is recorded in the level
table (`tallystick.contracts.protocol_levels`).

The history of a later level starts on a ledger that is already upgraded, because an upgrade
transaction contains the level's digest, which depends on the history.
"""

from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

import msgspec

from tallystick.contracts.genesis_state import build_genesis_state
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, Account, BlockInput, BlockResult
from tallystick.contracts.state_machine import check_block, execute_block
from tallystick.contracts.upgrade import build_upgrade_records
from tallystick.network.proofs.expiry_windows import ENTRY_BYTES
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import GENESIS, Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import BodyId, TxDigest
from tallystick.network.wire.membership import EPOCH_MEMBERS
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import body_id, decode

FOLDER = Path(__file__).parent


class History(msgspec.Struct):
    """The contents of a golden history file."""

    level: int
    genesis: str
    """The genesis document in the encoding that is hashed."""
    blocks: list[tuple[int, list[str], str]]
    """For each block: its time in ms, its transactions and the cumulative digest. Bytes are
    hex-encoded.
    """


def load_history(level: int) -> History:
    """Load the golden history for `level` from this directory."""
    return msgspec.json.decode((FOLDER / f"{level}.json").read_bytes(), type=History)


@dataclass(frozen=True, slots=True)
class Body:
    """A transaction that has passed admission checks."""

    transaction: Transaction
    body_id: BodyId
    digest: TxDigest

    @property
    def key(self) -> bytes:
        return self.transaction.account + self.transaction.id


@dataclass
class ReplayLedger:
    """An in-memory ledger that implements the contracts' state interface. `execute` executes a
    block and updates the cumulative digest.
    """

    genesis: Genesis
    level: int = 1
    accounts: dict[bytes, Account] = field(default_factory=dict)
    records: dict[bytes, bytes] = field(default_factory=dict)
    ids: dict[bytes, tuple[int, bytes]] = field(default_factory=dict)
    """Maps account ‖ id to (time of the block that used the id, digest)."""
    without_id: set[bytes] = field(default_factory=set)
    windows: dict[int, list[bytes]] = field(default_factory=dict)
    height: int = 0
    digest: bytes = bytes(32)

    def __post_init__(self) -> None:
        network_hash = genesis_hash(self.genesis)
        self.chain = chain_of(network_hash)
        self.digester = Digester(Domain(self.chain, network_hash))
        self.apply_result(build_genesis_state(self.genesis), self.genesis.created_ms, network_hash)
        if self.level > 1:
            membership = MEMBERSHIP.decode(self.records[MEMBERS_KEY])
            self.records.update(build_upgrade_records(LEVELS[self.level], membership))
            upgraded_records = msgspec.msgpack.encode(sorted(self.records.items()))
            self.digest = sha256(self.digest + upgraded_records).digest()

    def execute(self, time_ms: int, transactions: Sequence[bytes]) -> BlockResult:
        """Validate and execute a block of these transactions, and apply its changes."""
        bodies = [self.decode_body(raw) for raw in transactions]
        position = self.chain, self.genesis.lane, self.height + 1, time_ms
        settings = self.genesis.engine, self.genesis.parameters
        block = BlockInput(*position, *settings, bodies, len(self.genesis.assets), self.genesis)
        error = check_block(self, block)
        if error is not None:
            raise AssertionError(f"block {block.height} is not valid: {error}")
        result = execute_block(self, block)
        assert len(result.reasons) == len(transactions), f"block {block.height} exceeds its budget"
        self.height = block.height
        self.apply_result(result, time_ms, *transactions)
        return result

    def decode_body(self, raw: bytes) -> Body:
        transaction = decode(raw)
        return Body(transaction, body_id(raw), self.digester.digest(transaction))

    def apply_result(self, result: BlockResult, time_ms: int, *transactions: bytes) -> None:
        """Apply a block's changes and add all of them to the digest, sorting those whose order is
        not significant.
        """
        self.accounts.update(result.accounts)
        for key, value in result.records.items():
            if value is None:
                del self.records[key]
            else:
                self.records[key] = value
        self.ids.update({key: (time_ms, digest) for key, digest in result.used_ids.items()})
        self.without_id.update(result.rejected_without_id)
        for start_ms, entries in result.replay_entries.items():
            rows = [
                entries[offset : offset + ENTRY_BYTES]
                for offset in range(0, len(entries), ENTRY_BYTES)
            ]
            self.windows.setdefault(start_ms, []).extend(rows)
        accounts = [
            (account_id, account.encode(), account.seed)
            for account_id, account in result.accounts.items()
        ]
        next_members = result.next_members
        digest_input = (
            self.digest,
            time_ms,
            transactions,
            sorted(accounts),
            sorted(result.records.items()),
            result.outcomes,
            result.reasons,
            sorted(result.used_ids.items()),
            result.rejected_without_id,
            sorted(result.replay_entries.items()),
            None if next_members is None else EPOCH_MEMBERS.encode(next_members),
            result.rekeyed,
            *filter(None, [result.work]),
        )
        self.digest = sha256(msgspec.msgpack.encode(digest_input)).digest()

    # -- state interface for the contracts --

    def account(self, account: bytes, /) -> Account | None:
        return self.accounts.get(account)

    def record(self, key: bytes, /) -> bytes | None:
        return self.records.get(key)

    def find_used_ids(self, keys: AbstractSet[bytes], since_ms: int, /) -> dict[bytes, bytes]:
        rows = {key: self.ids[key] for key in keys & self.ids.keys()}
        return {key: digest for key, (time_ms, digest) in rows.items() if time_ms >= since_ms}

    def find_rejected_without_id(self, body_ids: AbstractSet[bytes], /) -> AbstractSet[bytes]:
        return body_ids & self.without_id

    def read_window_entries(self, start_ms: int, begin: int, end: int, /) -> list[bytes]:
        return sorted(self.windows[start_ms])[begin:end]


def replay_digests(history: History) -> Iterator[str]:
    """Yield the hex-encoded cumulative digest after each block."""
    ledger = ReplayLedger(GENESIS.decode(bytes.fromhex(history.genesis)), history.level)
    for time_ms, hex_transactions, _ in history.blocks:
        ledger.execute(time_ms, [bytes.fromhex(raw) for raw in hex_transactions])
        yield ledger.digest.hex()
