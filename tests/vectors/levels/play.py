"""Signs transactions and executes them in blocks, to generate a golden history."""

from collections.abc import Callable
from functools import cache
from hashlib import sha256
from typing import Any

from coincurve import PrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from tallystick.contracts import BlockResult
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
    Transaction,
    Transfer,
    Witness,
)
from tallystick.network.wire.transactions.codec import encode
from tests.vectors.levels.replaying import History, Replay

HOUR_MS = 3_600_000
START_MS = 480_000 * HOUR_MS
GOVERNOR, ALDER, BIRCH = ParticipantId(1), ParticipantId(2), ParticipantId(3)


@cache
def spend_key(byte: int) -> PrivateKey:
    return PrivateKey(bytes([byte]) * 32)


def public(*secrets: int) -> tuple[bytes, ...]:
    return tuple(sorted(spend_key(each).public_key.format() for each in secrets))


def vote_key(byte: int) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(bytes([byte]) * 32)


def member(number: int, bank: ParticipantId, key: int | None = None) -> MemberEntry:
    """Return validator `number`. Its vote key is derived from the byte 0x10 + `number`, or from
    `key` if given.
    """
    voting = vote_key(0x10 + number % 64 if key is None else key).public_key().public_bytes_raw()
    return MemberEntry(NodeId(number), f"node-{number}", bank, voting, sha256(voting).digest())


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
        tuple(member(number, ParticipantId(1 + number % 3)) for number in range(4)),
        (
            ParticipantEntry(GOVERNOR, "Central bank", public(1), 1, bytes([1]) * 16),
            ParticipantEntry(ALDER, "Alder", public(2, 9), 2, bytes([2]) * 16),
            ParticipantEntry(BIRCH, "Birch", public(3), 1, bytes([3]) * 16),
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


class Play:
    """Signs transactions, executes them in blocks and records the result in `history`."""

    def __init__(self, level: int) -> None:
        self.ledger = Replay(genesis(), level)
        self.time_ms = START_MS
        self.history = History(level, GENESIS.encode(self.ledger.genesis).hex(), [])
        self.result: BlockResult
        """The result of the latest block."""
        self._count = 0

    def root(self, bank: ParticipantId) -> AccountId:
        return account_id(self.ledger.chain, bank, 0)

    def say(
        self, kind: Callable[..., Transaction], account: bytes, secrets: tuple[int, ...], **own: Any
    ) -> bytes:
        """Return a signed transaction with a fresh id that is valid for 30 seconds. `own` overrides
        fields.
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
        draft = kind(**(envelope | own))
        digest = self.ledger.digester.digest(draft)
        witnesses = [
            Witness(0, key.public_key.format(), key.sign_recoverable(digest, hasher=None)[:64])
            for key in map(spend_key, secrets)
        ]
        return encode(replace(draft, witnesses=tuple(sorted(witnesses, key=lambda each: each.key))))

    def wait(self, for_ms: int) -> None:
        """Advance the time without producing a block."""
        self.time_ms += for_ms

    def block(self, *raws: bytes) -> list[int]:
        """Execute a block one second later and return each transaction's reason number, or 0 if it
        settled.
        """
        self.time_ms += 1_000
        self.result = self.ledger.play(self.time_ms, raws)
        said = [raw.hex() for raw in raws]
        self.history.blocks.append((self.time_ms, said, self.ledger.digest.hex()))
        return list(self.result.reasons)

    # -- transaction builders --

    def pays(self, payer: bytes, payee: bytes, amount: int, *secrets: int, **own: Any) -> bytes:
        fields = {"creditor": AccountId(payee), "asset": "EUR", "amount_minor": amount} | own
        return self.say(Transfer, payer, secrets, **fields)

    def issues(self, payee: bytes, amount: int, secret: int = 1, **own: Any) -> bytes:
        fields = {"creditor": AccountId(payee), "asset": "EUR", "amount_minor": amount} | own
        return self.say(Issue, self.root(ParticipantId(secret)), (secret,), **fields)

    def opens(self, bank: ParticipantId, secrets: tuple[int, ...], keys: tuple[int, ...], **own: Any) -> bytes:  # fmt: skip
        fields = {"keys": public(*keys), "threshold": 1, "tier": 1, "seed": bytes(keys[:1]) * 16}
        return self.say(OpenAccount, self.root(bank), secrets, **(fields | own))

    def changes_members(self, *secrets: int, bank: ParticipantId = GOVERNOR, **own: Any) -> bytes:
        """Return a `ChangeMembers` from the governor or from `bank`. It is empty except for the
        fields in `own`.
        """
        fields = {"leaving": (), "joining": (), "spares": ()} | own
        return self.say(ChangeMembers, self.root(bank), secrets, **fields)

    def changes(self, *secrets: int, bank: ParticipantId = GOVERNOR, **own: Any) -> bytes:
        """Return a `Change` from the governor or from `bank`. Without fields in `own`, it only
        shows that the governor is active.
        """
        fields = {"limits": (), "tiers": (), "assets": (), "roles": ()} | own
        return self.say(Change, self.root(bank), secrets, **fields)

    def activates(self, bank: ParticipantId, secrets: tuple[int, ...], old: int, spare: int, **own: Any) -> bytes:  # fmt: skip
        new = member(spare, bank)
        fields = {
            "member": NodeId(old),
            "spare": NodeId(spare),
            "vote_key": new.vote_key,
            "tls_key_hash": new.tls_key_hash,
            "checkpoint_keys": (checkpoint_key(spare),),
        }
        return self.say(ActivateSpare, self.root(bank), secrets, **(fields | own))
