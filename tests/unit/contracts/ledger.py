"""An in-memory ledger that implements the contracts' state interface, with helpers for building
transactions.

Digests and body ids are fake, because the contracts treat them as opaque.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TypeVar

from tallystick.contracts import Account, BlockInput, BlockResult, check_block, execute_block
from tallystick.contracts.genesis_state import first_state
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.contracts.upgrade import records_of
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
from tests.deciding import money_of

T = TypeVar("T", bound=Transaction)
HOUR_MS = 3_600_000
START_MS = 480_000 * HOUR_MS
"""The start time. It is on the hour so that tests can count hourly buckets."""

CENTRAL_BANK, BANK_A, BANK_B = ParticipantId(1), ParticipantId(2), ParticipantId(3)
CAP, LIMIT = 500, 1_000
"""Tier 2 limits in USD cents. The EUR limits are 10 times higher, and the tier 3 limits 100 times
higher.
"""


def h(*parts: object) -> bytes:
    return sha256(repr(parts).encode()).digest()


def key_of(name: str) -> bytes:
    """Return 33 bytes in the format of a compressed public key."""
    return b"\x02" + h("key", name)


def rules() -> tuple[RuleEntry, ...]:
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


def genesis_of(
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
            ParticipantEntry(CENTRAL_BANK, "central bank", (key_of("cb"),), 1, h("seed", 1)[:16]),
            ParticipantEntry(BANK_A, "bank a", (key_of("a"),), 1, h("seed", 2)[:16]),
            ParticipantEntry(BANK_B, "bank b", (key_of("b"),), 1, h("seed", 3)[:16]),
        ),
        assets=(
            AssetEntry("EUR", 2, CENTRAL_BANK, 10_000_000),
            AssetEntry("USD", 2, CENTRAL_BANK, 1_000_000),
        ),
        rules=rules() if rule_entries is None else rule_entries,
    )


@dataclass(frozen=True, slots=True)
class Checked:
    """A transaction that has passed admission checks."""

    transaction: Transaction
    body_id: BodyId
    digest: TxDigest

    @property
    def key(self) -> bytes:
        return self.transaction.account + self.transaction.id


def checked(transaction: Transaction) -> Checked:
    """Attach a fake digest and body id. As with the real ones, only the body id covers the
    signatures.
    """
    fields = transaction.__struct_fields__
    signed = [getattr(transaction, name) for name in fields if name != "witnesses"]
    digest = h("digest", type(transaction).__name__, *signed)
    return Checked(transaction, BodyId(h("body", digest, transaction.witnesses)), TxDigest(digest))


def signed_by(*names: str) -> tuple[Witness, ...]:
    return tuple(Witness(0, key, bytes(64)) for key in sorted(key_of(name) for name in names))


@dataclass
class Ledger:
    """A `StateReader` backed by dicts. `play` builds, validates and executes a block, then applies
    its writes.
    """

    genesis: Genesis = field(default_factory=genesis_of)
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
        self.keep(first_state(self.genesis))

    def account(self, account: bytes, /) -> Account | None:
        return self.accounts.get(account)

    def record(self, key: bytes, /) -> bytes | None:
        return self.records.get(key)

    def taken(self, keys: AbstractSet[bytes], since_ms: int, /) -> dict[bytes, bytes]:
        found = {key: self.ids[key] for key in keys & self.ids.keys()}
        return {key: digest for key, (time_ms, digest) in found.items() if time_ms >= since_ms}

    def rejected_without_id(self, body_ids: AbstractSet[bytes], /) -> AbstractSet[bytes]:
        return body_ids & self.bodies

    def consumed(self, start_ms: int, begin: int, end: int, /) -> list[bytes]:
        return sorted(self.windows[start_ms])[begin:end]

    def keep(self, result: BlockResult) -> None:
        self.accounts.update(result.accounts)
        for key, value in result.records.items():
            if value is None:
                del self.records[key]
            else:
                self.records[key] = value
        self.ids.update({key: (self.time_ms, digest) for key, digest in result.taken.items()})
        self.bodies.update(result.rejected_without_id)
        for start_ms, entries in result.consumed.items():
            self.windows.setdefault(start_ms, []).extend(
                entries[at : at + ENTRY_BYTES] for at in range(0, len(entries), ENTRY_BYTES)
            )

    def block(self, *transactions: Transaction, at_ms: int | None = None) -> BlockInput:
        return BlockInput(
            self.chain,
            0,
            self.height + 1,
            self.time_ms if at_ms is None else at_ms,
            self.genesis.engine,
            self.genesis.parameters,
            [checked(transaction) for transaction in transactions],
            len(self.genesis.assets),
        )

    def play(self, *transactions: Transaction, at_ms: int | None = None) -> list[Outcome]:
        block = self.block(*transactions, at_ms=at_ms)
        fault = check_block(self, block)
        if fault is not None:
            raise AssertionError(f"an invalid block: {fault}")
        result = execute_block(self, block)
        self.height, self.time_ms = block.height, block.time_ms
        self.keep(result)
        return [OUTCOME.decode(leaf) for leaf in result.outcomes]

    def raise_to(self, level: int) -> None:
        """Switch to protocol level `level` as if the upgrade had settled."""
        now = MEMBERSHIP.decode(self.records[MEMBERS_KEY])
        self.records.update(records_of(LEVELS[level], now))

    # -- transaction builders --

    def root(self, participant: ParticipantId) -> AccountId:
        return account_id(self.chain, participant, 0)

    def fresh_id(self) -> PaymentId:
        self.counter += 1
        return PaymentId(h("id", self.counter))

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
            id=self.fresh_id(),
            valid_until_ms=self.until(),
            payload_root=bytes(32),
            keys=tuple(sorted(key_of(name) for name in keys)),
            threshold=threshold,
            tier=tier,
            seed=h("seed", self.counter)[:16],
            witnesses=signed_by(signer),
        )

    def issues(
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
            id=self.fresh_id(),
            valid_until_ms=self.until(),
            payload_root=bytes(32),
            creditor=AccountId(creditor),
            asset=asset,
            amount_minor=amount_minor,
            witnesses=signed_by(signer),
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
            id=self.fresh_id() if payment_id is None else PaymentId(payment_id),
            valid_until_ms=self.until() if until_ms is None else until_ms,
            payload_root=bytes(32),
            creditor=AccountId(creditor),
            asset=asset,
            amount_minor=amount_minor,
            settle_by_ms=settle_by_ms,
            witnesses=signed_by(*signers),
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
            id=self.fresh_id(),
            valid_until_ms=self.until() if until_ms is None else until_ms,
            payload_root=bytes(32),
            creditor=AccountId(creditor),
            asset=asset,
            amount_minor=amount_minor,
            priority=0,
            request=bytes(32),
            witnesses=signed_by(*signers),
        )

    def says(self, kind: type[T], account: bytes, *signers: str, **own: object) -> T:
        """Build a transaction of type `kind` with a fresh envelope."""
        envelope: dict[str, object] = {
            "chain": self.chain,
            "lane": 0,
            "account": account,
            "id": self.fresh_id(),
            "valid_until_ms": self.until(),
            "payload_root": bytes(32),
        }
        return kind(**(envelope | own), witnesses=signed_by(*signers))

    def decides(self, payment: Payment, verdict: Ruling, account: bytes, *signers: str) -> Decide:
        digest = checked(payment).digest
        return self.says(
            Decide, account, *signers, payment=digest, verdict=verdict, **money_of(payment)
        )

    def lets_people_decide(self, up_to_minor: int, asset: str = "USD", tier: int = 2) -> None:
        """Set the limit of rule R02, signed by the governor."""
        limit = NewLimit(2, asset, tier, up_to_minor, 0, bytes(32))
        change = {"limits": (limit,), "tiers": (), "assets": (), "roles": ()}
        (outcome,) = self.play(self.says(Change, self.root(CENTRAL_BANK), "cb", **change))
        assert outcome.status == 1, outcome

    def balance(self, account: bytes, asset: str = "USD") -> int:
        return self.accounts[account].balance(asset)


def reason_of(outcome: Outcome) -> RejectReason | None:
    return BY_NUMBER.get(outcome.reason)


@dataclass
class Town:
    """A test ledger with tier 2 accounts for Alice at bank a and Bob at bank b. Alice has funds in
    both currencies.
    """

    ledger: Ledger
    alice: bytes
    bob: bytes


def town(
    genesis: Genesis | None = None, usd: int = 100_000, eur: int = 100_000, tier: int = 2
) -> Town:
    ledger = Ledger(genesis or genesis_of())
    opened = ledger.play(
        ledger.opens(BANK_A, "a", ["alice"], tier=tier), ledger.opens(BANK_B, "b", ["bob"])
    )
    alice, bob = (outcome.opened for outcome in opened)
    issues = [
        ledger.issues(alice, amount, asset)
        for asset, amount in (("USD", usd), ("EUR", eur))
        if amount
    ]
    for outcome in ledger.play(*issues):
        assert outcome.status == 1
    return Town(ledger, alice, bob)
