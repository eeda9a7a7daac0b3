"""An in-memory ledger that implements the contracts' state interface, with helpers for building
transactions.

Digests and body ids are fake, because the contracts treat them as opaque.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TypeVar

from tallystick.contracts.genesis_state import build_genesis_state
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, Account, BlockInput, BlockResult
from tallystick.contracts.state_machine import check_block, execute_block
from tallystick.contracts.upgrade import build_upgrade_records
from tallystick.network.proofs.expiry_windows import ENTRY_BYTES
from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.network.wire.genesis import (
    AssetEntry,
    Genesis,
    Parameters,
    ParticipantEntry,
    RuleEntry,
    account_id,
    chain_of,
    genesis_hash,
)
from tallystick.network.wire.ids import (
    AccountId,
    BodyId,
    NodeId,
    ParticipantId,
    PaymentId,
    TxDigest,
)
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import (
    Change,
    Decide,
    Issue,
    NewLimit,
    OpenAccount,
    Payment,
    Ruling,
    Transaction,
    Transfer,
    Witness,
)
from tests.decision_fields import payment_fields

T = TypeVar("T", bound=Transaction)
HOUR_MS = 3_600_000
START_MS = 480_000 * HOUR_MS
"""The start time. It is on the hour so that tests can count hourly buckets."""

CENTRAL_BANK, BANK_A, BANK_B = ParticipantId(1), ParticipantId(2), ParticipantId(3)
CAP, LIMIT = 500, 1_000
"""Tier 2 limits in USD cents. The EUR limits are 10 times higher, and the tier 3 limits 100 times
higher.
"""


def fake_hash(*parts: object) -> bytes:
    return sha256(repr(parts).encode()).digest()


def fake_public_key(name: str) -> bytes:
    """Return 33 bytes in the format of a compressed public key."""
    return b"\x02" + fake_hash("key", name)


def default_rules() -> tuple[RuleEntry, ...]:
    return tuple(
        RuleEntry(rule, 1, asset, tier, limit * scale * factor)
        for rule, limit in ((1, CAP), (4, LIMIT))
        for asset, scale in (("EUR", 10), ("USD", 1))
        for tier, factor in ((2, 1), (3, 100_000))
    )


PARAMETERS = Parameters(
    max_validity_ms=86_400_000,
    window_ms=60_000,
    precision_ms=500,
    late_ms=5_000,
    idle_block_ms=1_000,
    view_timeout_ms=600,
    view_timeout_ms_max=8_000,
    pipeline=2,
    block_transactions_max=2_000,
    block_work_max=40_000,
)
"""Explicit parameters, so that a changed default does not alter the golden history's genesis."""


def make_genesis(
    rule_entries: tuple[RuleEntry, ...] | None = None, parameters: Parameters | None = None
) -> Genesis:
    return Genesis(
        version=1,
        name="a ledger for tests",
        lane=0,
        engine="pbft",
        created_ms=START_MS,
        parameters=parameters or PARAMETERS,
        members=(MemberEntry(NodeId(0), "n0", BANK_A, bytes(32), bytes(32)),),
        participants=(
            ParticipantEntry(
                CENTRAL_BANK, "central bank", (fake_public_key("cb"),), 1, fake_hash("seed", 1)[:16]
            ),
            ParticipantEntry(
                BANK_A, "bank a", (fake_public_key("a"),), 1, fake_hash("seed", 2)[:16]
            ),
            ParticipantEntry(
                BANK_B, "bank b", (fake_public_key("b"),), 1, fake_hash("seed", 3)[:16]
            ),
        ),
        assets=(
            AssetEntry("EUR", 2, CENTRAL_BANK, 10_000_000),
            AssetEntry("USD", 2, CENTRAL_BANK, 1_000_000),
        ),
        rules=default_rules() if rule_entries is None else rule_entries,
    )


@dataclass(frozen=True, slots=True)
class CheckedTransaction:
    """A transaction that has passed admission checks."""

    transaction: Transaction
    body_id: BodyId
    digest: TxDigest

    @property
    def key(self) -> bytes:
        return self.transaction.account + self.transaction.id


def make_checked(transaction: Transaction) -> CheckedTransaction:
    """Attach a fake digest and body id. As with the real ones, only the body id covers the
    signatures.
    """
    fields = transaction.__struct_fields__
    signed_values = [getattr(transaction, name) for name in fields if name != "witnesses"]
    digest = fake_hash("digest", type(transaction).__name__, *signed_values)
    return CheckedTransaction(
        transaction, BodyId(fake_hash("body", digest, transaction.witnesses)), TxDigest(digest)
    )


def make_witnesses(*names: str) -> tuple[Witness, ...]:
    return tuple(
        Witness(0, key, bytes(64)) for key in sorted(fake_public_key(name) for name in names)
    )


@dataclass
class FakeLedger:
    """A `StateReader` backed by dicts. `execute` builds, validates and executes a block, then
    applies its writes. It starts at level 1, because it writes the frozen `golden_v1.json`.
    """

    genesis: Genesis = field(default_factory=make_genesis)
    accounts: dict[bytes, Account] = field(default_factory=dict)
    records: dict[bytes, bytes] = field(default_factory=dict)
    ids: dict[bytes, tuple[int, bytes]] = field(default_factory=dict)
    """Maps account ‖ id to (time of the block that used the id, digest)."""
    bodies: set[bytes] = field(default_factory=set)
    windows: dict[int, list[bytes]] = field(default_factory=dict)
    """Maps a window's start time in ms to its entries, in the order they were consumed."""
    height: int = 0
    time_ms: int = START_MS
    counter: int = 0

    def __post_init__(self) -> None:
        self.chain = chain_of(genesis_hash(self.genesis))
        self.keep(build_genesis_state(self.genesis))

    def account(self, account: bytes, /) -> Account | None:
        return self.accounts.get(account)

    def record(self, key: bytes, /) -> bytes | None:
        return self.records.get(key)

    def find_used_ids(self, keys: AbstractSet[bytes], since_ms: int, /) -> dict[bytes, bytes]:
        entries = {key: self.ids[key] for key in keys & self.ids.keys()}
        return {key: digest for key, (time_ms, digest) in entries.items() if time_ms >= since_ms}

    def find_rejected_without_id(self, body_ids: AbstractSet[bytes], /) -> AbstractSet[bytes]:
        return body_ids & self.bodies

    def read_window_entries(self, start_ms: int, begin: int, end: int, /) -> list[bytes]:
        return sorted(self.windows[start_ms])[begin:end]

    def keep(self, result: BlockResult) -> None:
        self.accounts.update(result.accounts)
        for key, value in result.records.items():
            if value is None:
                del self.records[key]
            else:
                self.records[key] = value
        self.ids.update({key: (self.time_ms, digest) for key, digest in result.used_ids.items()})
        self.bodies.update(result.rejected_without_id)
        for start_ms, entries in result.replay_entries.items():
            self.windows.setdefault(start_ms, []).extend(
                entries[offset : offset + ENTRY_BYTES]
                for offset in range(0, len(entries), ENTRY_BYTES)
            )

    def block(self, *transactions: Transaction, at_ms: int | None = None) -> BlockInput:
        return BlockInput(
            self.chain,
            0,
            self.height + 1,
            self.time_ms if at_ms is None else at_ms,
            self.genesis.engine,
            self.genesis.parameters,
            [make_checked(transaction) for transaction in transactions],
            len(self.genesis.assets),
            self.genesis,
        )

    def execute(self, *transactions: Transaction, at_ms: int | None = None) -> list[Outcome]:
        block = self.block(*transactions, at_ms=at_ms)
        error = check_block(self, block)
        if error is not None:
            raise AssertionError(f"an invalid block: {error}")
        result = execute_block(self, block)
        self.height, self.time_ms = block.height, block.time_ms
        self.keep(result)
        return [OUTCOME.decode(leaf) for leaf in result.outcomes]

    def upgrade_to(self, level: int) -> None:
        """Switch to protocol level `level` as if the upgrade had settled."""
        membership = MEMBERSHIP.decode(self.records[MEMBERS_KEY])
        self.records.update(build_upgrade_records(LEVELS[level], membership))

    # -- transaction builders --

    def root(self, participant: ParticipantId) -> AccountId:
        return account_id(self.chain, participant, 0)

    def new_id(self) -> PaymentId:
        self.counter += 1
        return PaymentId(fake_hash("id", self.counter))

    def until(self) -> int:
        return self.time_ms + 30_000

    def opens(
        self,
        participant: ParticipantId,
        signer: str,
        keys: Sequence[str],
        threshold: int = 1,
        tier: int = 2,
    ) -> OpenAccount:
        return OpenAccount(
            chain=self.chain,
            lane=0,
            account=self.root(participant),
            id=self.new_id(),
            valid_until_ms=self.until(),
            payload_root=bytes(32),
            keys=tuple(sorted(fake_public_key(name) for name in keys)),
            threshold=threshold,
            tier=tier,
            seed=fake_hash("seed", self.counter)[:16],
            witnesses=make_witnesses(signer),
        )

    def build_issue(
        self,
        creditor: bytes,
        amount_minor: int,
        asset: str = "USD",
        issuer: ParticipantId = CENTRAL_BANK,
        signer: str = "cb",
    ) -> Issue:
        return Issue(
            chain=self.chain,
            lane=0,
            account=self.root(issuer),
            id=self.new_id(),
            valid_until_ms=self.until(),
            payload_root=bytes(32),
            creditor=AccountId(creditor),
            asset=asset,
            amount_minor=amount_minor,
            witnesses=make_witnesses(signer),
        )

    def pays(
        self,
        debtor: bytes,
        creditor: bytes,
        amount_minor: int,
        *signers: str,
        asset: str = "USD",
        payment_id: bytes | None = None,
        until_ms: int | None = None,
        settle_by_ms: int = 0,
    ) -> Transfer:
        return Transfer(
            chain=self.chain,
            lane=0,
            account=AccountId(debtor),
            id=self.new_id() if payment_id is None else PaymentId(payment_id),
            valid_until_ms=self.until() if until_ms is None else until_ms,
            payload_root=bytes(32),
            creditor=AccountId(creditor),
            asset=asset,
            amount_minor=amount_minor,
            settle_by_ms=settle_by_ms,
            witnesses=make_witnesses(*signers),
        )

    def asks(
        self,
        debtor: bytes,
        creditor: bytes,
        amount_minor: int,
        *signers: str,
        asset: str = "USD",
        until_ms: int | None = None,
    ) -> Payment:
        """Build a payment that may be held for review."""
        return Payment(
            chain=self.chain,
            lane=0,
            account=AccountId(debtor),
            id=self.new_id(),
            valid_until_ms=self.until() if until_ms is None else until_ms,
            payload_root=bytes(32),
            creditor=AccountId(creditor),
            asset=asset,
            amount_minor=amount_minor,
            priority=0,
            request=bytes(32),
            witnesses=make_witnesses(*signers),
        )

    def says(self, kind: type[T], account: bytes, *signers: str, **fields: object) -> T:
        """Build a transaction of type `kind` with a fresh envelope."""
        envelope: dict[str, object] = {
            "chain": self.chain,
            "lane": 0,
            "account": account,
            "id": self.new_id(),
            "valid_until_ms": self.until(),
            "payload_root": bytes(32),
        }
        return kind(**(envelope | fields), witnesses=make_witnesses(*signers))

    def build_decision(
        self, payment: Payment, verdict: Ruling, account: bytes, *signers: str
    ) -> Decide:
        digest = make_checked(payment).digest
        return self.says(
            Decide, account, *signers, payment=digest, verdict=verdict, **payment_fields(payment)
        )

    def set_review_limit(self, up_to_minor: int, asset: str = "USD", tier: int = 2) -> None:
        """Set the limit of rule R02, signed by the governor."""
        limit = NewLimit(2, asset, tier, up_to_minor, 0, bytes(32))
        change = {"limits": (limit,), "tiers": (), "assets": (), "roles": ()}
        (outcome,) = self.execute(self.says(Change, self.root(CENTRAL_BANK), "cb", **change))
        assert outcome.status == 1, outcome

    def balance(self, account: bytes, asset: str = "USD") -> int:
        return self.accounts[account].balance(asset)


def rejection_reason(outcome: Outcome) -> RejectReason | None:
    return BY_NUMBER.get(outcome.reason)


@dataclass
class FundedLedger:
    """A test ledger with tier 2 accounts for Alice at bank a and Bob at bank b. Alice has funds in
    both currencies.
    """

    ledger: FakeLedger
    alice: bytes
    bob: bytes


def make_funded_ledger(
    genesis: Genesis | None = None, usd: int = 100_000, eur: int = 100_000, tier: int = 2
) -> FundedLedger:
    ledger = FakeLedger(genesis or make_genesis())
    opened = ledger.execute(
        ledger.opens(BANK_A, "a", ["alice"], tier=tier), ledger.opens(BANK_B, "b", ["bob"])
    )
    alice, bob = (outcome.opened for outcome in opened)
    issues = [
        ledger.build_issue(alice, amount, asset)
        for asset, amount in (("USD", usd), ("EUR", eur))
        if amount
    ]
    for outcome in ledger.execute(*issues):
        assert outcome.status == 1
    return FundedLedger(ledger, alice, bob)
