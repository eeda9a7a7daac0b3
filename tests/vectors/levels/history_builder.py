"""Signs transactions and executes them in blocks, to generate a golden history."""

from collections.abc import Callable
from functools import cache
from hashlib import sha256
from typing import Any

from coincurve import PrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.contracts.state import BlockResult, read_level
from tallystick.network.wire.bls import SecretKey
from tallystick.network.wire.genesis import (
    GENESIS,
    AssetEntry,
    Genesis,
    Parameters,
    ParticipantEntry,
    RuleEntry,
    account_id,
)
from tallystick.network.wire.ids import AccountId, NodeId, ParticipantId, PaymentId
from tallystick.network.wire.membership import CheckpointKey, MemberEntry, SpareEntry
from tallystick.network.wire.transactions import (
    ActivateSpare,
    Change,
    ChangeMembers,
    Issue,
    OpenAccount,
    RaiseLevel,
    Ready,
    Transaction,
    Transfer,
    Witness,
)
from tallystick.network.wire.transactions.codec import encode
from tallystick.network.wire.vote_signing import ready_message
from tests.vectors.levels.replay import History, ReplayLedger

HOUR_MS = 3_600_000
START_MS = 480_000 * HOUR_MS
GOVERNOR, ALDER, BIRCH = ParticipantId(1), ParticipantId(2), ParticipantId(3)


@cache
def spend_key(byte: int) -> PrivateKey:
    return PrivateKey(bytes([byte]) * 32)


def public_keys(*secrets: int) -> tuple[bytes, ...]:
    return tuple(sorted(spend_key(secret).public_key.format() for secret in secrets))


def vote_key(byte: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(bytes([byte]) * 32)


def make_member(number: int, bank: ParticipantId, key: int | None = None) -> MemberEntry:
    """Return validator `number`. Its vote key is derived from the byte 0x10 + `number`, or from
    `key` if given.
    """
    public_vote_key = (
        vote_key(0x10 + number % 64 if key is None else key).public_key().public_bytes_raw()
    )
    return MemberEntry(
        NodeId(number), f"node-{number}", bank, public_vote_key, sha256(public_vote_key).digest()
    )


def checkpoint_key(number: int, byte: int | None = None) -> CheckpointKey:
    secret = SecretKey(bytes([0x20 + number % 64 if byte is None else byte]) * 32)
    return CheckpointKey(NodeId(number), secret.public_key, secret.prove_possession())


@cache
def genesis() -> Genesis:
    """Return a genesis document with three participants, four validators, two assets, and limits
    for tiers 1 and 3 only.

    A root account's secret key is its participant's number. Alder's root account has two keys.
    """
    return Genesis(
        1,
        "golden",
        0,
        "pbft",
        START_MS,
        Parameters(max_validity_ms=HOUR_MS, window_ms=60_000, block_transactions_max=64),
        tuple(make_member(number, ParticipantId(1 + number % 3)) for number in range(4)),
        (
            ParticipantEntry(GOVERNOR, "Central bank", public_keys(1), 1, bytes([1]) * 16),
            ParticipantEntry(ALDER, "Alder", public_keys(2, 9), 2, bytes([2]) * 16),
            ParticipantEntry(BIRCH, "Birch", public_keys(3), 1, bytes([3]) * 16),
        ),
        (AssetEntry("EUR", 2, GOVERNOR, 10**9), AssetEntry("JPY", 0, BIRCH, 10**6)),
        tuple(
            RuleEntry(rule, 1, "EUR", tier, limit * scale)
            for rule, limit in ((1, 500), (4, 1_000))
            for tier, scale in ((1, 1), (3, 10_000))
        ),
        GOVERNOR,
        (SpareEntry(NodeId(101), ALDER), SpareEntry(NodeId(102), BIRCH)),
        tuple(checkpoint_key(number) for number in range(4)),
    )


class HistoryBuilder:
    """Signs transactions, executes them in blocks and records the result in `history`."""

    def __init__(self, level: int) -> None:
        self.ledger = ReplayLedger(genesis(), level)
        self.time_ms = START_MS
        self.history = History(level, GENESIS.encode(self.ledger.genesis).hex(), [])
        self.result: BlockResult
        """The result of the latest block."""
        self._count = 0

    def root(self, bank: ParticipantId) -> AccountId:
        return account_id(self.ledger.chain, bank, 0)

    def sign_transaction(
        self,
        kind: Callable[..., Transaction],
        account: bytes,
        secrets: tuple[int, ...],
        **overrides: Any,
    ) -> bytes:
        """Return a signed transaction with a fresh id that is valid for 30 seconds. `overrides`
        overrides fields.
        """
        self._count += 1
        envelope = {
            "chain": self.ledger.chain,
            "lane": 0,
            "account": AccountId(account),
            "id": PaymentId(self._count.to_bytes(32, "big")),
            "valid_until_ms": self.time_ms + 30_000,
            "payload_root": bytes(32),
        }
        draft = kind(**(envelope | overrides))
        digest = self.ledger.digester.digest(draft)
        witnesses = [
            Witness(0, key.public_key.format(), key.sign_recoverable(digest, hasher=None)[:64])
            for key in map(spend_key, secrets)
        ]
        return encode(
            replace(draft, witnesses=tuple(sorted(witnesses, key=lambda witness: witness.key)))
        )

    def advance_time(self, for_ms: int) -> None:
        """Advance the time without producing a block."""
        self.time_ms += for_ms

    def block(self, *transactions: bytes) -> list[int]:
        """Execute a block one second later and return each transaction's reason number, or 0 if it
        settled.
        """
        self.time_ms += 1_000
        self.result = self.ledger.execute(self.time_ms, transactions)
        hex_transactions = [raw.hex() for raw in transactions]
        self.history.blocks.append((self.time_ms, hex_transactions, self.ledger.digest.hex()))
        return list(self.result.reasons)

    # -- transaction builders --

    def transfer(
        self, payer: bytes, payee: bytes, amount: int, *secrets: int, **overrides: Any
    ) -> bytes:
        fields = {"creditor": AccountId(payee), "asset": "EUR", "amount_minor": amount} | overrides
        return self.sign_transaction(Transfer, payer, secrets, **fields)

    def issue(self, payee: bytes, amount: int, secret: int = 1, **overrides: Any) -> bytes:
        fields = {"creditor": AccountId(payee), "asset": "EUR", "amount_minor": amount} | overrides
        return self.sign_transaction(Issue, self.root(ParticipantId(secret)), (secret,), **fields)

    def open_account(
        self, bank: ParticipantId, secrets: tuple[int, ...], keys: tuple[int, ...], **overrides: Any
    ) -> bytes:
        fields = {
            "keys": public_keys(*keys),
            "threshold": 1,
            "tier": 1,
            "seed": bytes(keys[:1]) * 16,
        }
        return self.sign_transaction(OpenAccount, self.root(bank), secrets, **(fields | overrides))

    def change_members(
        self, *secrets: int, bank: ParticipantId = GOVERNOR, **overrides: Any
    ) -> bytes:
        """Return a `ChangeMembers` from the governor or from `bank`. It is empty except for the
        fields in `overrides`.
        """
        fields = {"leaving": (), "joining": (), "spares": ()} | overrides
        return self.sign_transaction(ChangeMembers, self.root(bank), secrets, **fields)

    def change(self, *secrets: int, bank: ParticipantId = GOVERNOR, **overrides: Any) -> bytes:
        """Return a `Change` from the governor or from `bank`. Without fields in `overrides`, it
        only shows that the governor is active.
        """
        fields = {"limits": (), "tiers": (), "assets": (), "roles": ()} | overrides
        return self.sign_transaction(Change, self.root(bank), secrets, **fields)

    def sign_upgrade(self, *secrets: int, sender: bytes = b"") -> bytes:
        """Return the upgrade by one level of a ledger that still has its genesis validators."""
        level, until_ms = LEVELS[read_level(self.ledger).number + 1], self.time_ms + 61_000
        meaning = level_digest(level)
        message = ready_message(self.ledger.chain, 0, level.number, meaning, until_ms)
        ready = tuple(
            Ready(NodeId(node_id), until_ms, vote_key(0x10 + node_id).sign(message))
            for node_id in range(4)
        )
        fields = {"level": level.number, "meaning": meaning, "ready": ready}
        return self.sign_transaction(RaiseLevel, sender or self.root(GOVERNOR), secrets, **fields)

    def activate_spare(
        self,
        bank: ParticipantId,
        secrets: tuple[int, ...],
        old_id: int,
        spare: int,
        **overrides: Any,
    ) -> bytes:
        entry = make_member(spare, bank)
        fields = {
            "member": NodeId(old_id),
            "spare": NodeId(spare),
            "vote_key": entry.vote_key,
            "tls_key_hash": entry.tls_key_hash,
            "checkpoint_keys": (checkpoint_key(spare),),
        }
        return self.sign_transaction(
            ActivateSpare, self.root(bank), secrets, **(fields | overrides)
        )
