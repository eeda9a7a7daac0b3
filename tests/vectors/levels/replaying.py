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

from tallystick.contracts import Account, BlockInput, BlockResult, check_block, execute_block
from tallystick.contracts.genesis_state import first_state
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.contracts.upgrade import records_of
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


def history_of(level: int) -> History:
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
class Replay:
    """An in-memory ledger that implements the contracts' state interface. `play` executes a block
    and updates the cumulative digest.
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
        hash_ = genesis_hash(self.genesis)
        self.chain = chain_of(hash_)
        self.digester = Digester(Domain(self.chain, hash_))
        self.keep(first_state(self.genesis), self.genesis.created_ms, hash_)
        if self.level > 1:
            now = MEMBERSHIP.decode(self.records[MEMBERS_KEY])
            self.records.update(records_of(LEVELS[self.level], now))
            raised = msgspec.msgpack.encode(sorted(self.records.items()))
            self.digest = sha256(self.digest + raised).digest()

    def play(self, time_ms: int, raws: Sequence[bytes]) -> BlockResult:
        """Validate and execute a block of these transactions, and apply its changes."""
        bodies = [self.body(raw) for raw in raws]
        place = self.chain, self.genesis.lane, self.height + 1, time_ms
        founded = self.genesis.engine, self.genesis.parameters
        block = BlockInput(*place, *founded, bodies, len(self.genesis.assets))
        fault = check_block(self, block)
        if fault is not None:
            raise AssertionError(f"block {block.height} is not valid: {fault}")
        result = execute_block(self, block)
        assert len(result.reasons) == len(raws), f"block {block.height} exceeds its budget"
        self.height = block.height
        self.keep(result, time_ms, *raws)
        return result

    def body(self, raw: bytes) -> Body:
        transaction = decode(raw)
        return Body(transaction, body_id(raw), self.digester.digest(transaction))

    def keep(self, result: BlockResult, time_ms: int, *said: bytes) -> None:
        """Apply a block's changes and add all of them to the digest, sorting those whose order is
        not significant.
        """
        self.accounts.update(result.accounts)
        for key, value in result.records.items():
            if value is None:
                del self.records[key]
            else:
                self.records[key] = value
        self.ids.update({key: (time_ms, digest) for key, digest in result.taken.items()})
        self.without_id.update(result.rejected_without_id)
        for start_ms, entries in result.consumed.items():
            rows = [entries[at : at + ENTRY_BYTES] for at in range(0, len(entries), ENTRY_BYTES)]
            self.windows.setdefault(start_ms, []).extend(rows)
        accounts = [(name, each.encode(), each.seed) for name, each in result.accounts.items()]
        opens = result.next_members
        everything = (
            self.digest,
            time_ms,
            said,
            sorted(accounts),
            sorted(result.records.items()),
            result.outcomes,
            result.reasons,
            sorted(result.taken.items()),
            result.rejected_without_id,
            sorted(result.consumed.items()),
            None if opens is None else EPOCH_MEMBERS.encode(opens),
            result.rekeyed,
            *filter(None, [result.work]),
        )
        self.digest = sha256(msgspec.msgpack.encode(everything)).digest()

    # -- state interface for the contracts --

    def account(self, account: bytes, /) -> Account | None:
        return self.accounts.get(account)

    def record(self, key: bytes, /) -> bytes | None:
        return self.records.get(key)

    def taken(self, keys: AbstractSet[bytes], since_ms: int, /) -> dict[bytes, bytes]:
        found = {key: self.ids[key] for key in keys & self.ids.keys()}
        return {key: digest for key, (time_ms, digest) in found.items() if time_ms >= since_ms}

    def rejected_without_id(self, body_ids: AbstractSet[bytes], /) -> AbstractSet[bytes]:
        return body_ids & self.without_id

    def consumed(self, start_ms: int, begin: int, end: int, /) -> list[bytes]:
        return sorted(self.windows[start_ms])[begin:end]


def replayed(history: History) -> Iterator[str]:
    """Yield the hex-encoded cumulative digest after each block."""
    ledger = Replay(GENESIS.decode(bytes.fromhex(history.genesis)), history.level)
    for time_ms, raws, _ in history.blocks:
        ledger.play(time_ms, [bytes.fromhex(raw) for raw in raws])
        yield ledger.digest.hex()
