"""The ledger's state records, their keys and encodings, and the `WorkingSet` that a block modifies.

An account record holds both balances and AML totals, so a payment touches only two records. A block
modifies copies and never changes the parent state.

The Merkle tree over the records is in `tallystick.network.proofs`, and the state of blocks that are
not yet final is in `tallystick.node.core`. The individual contracts enforce permissions.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from operator import itemgetter
from typing import Annotated, Literal, Protocol, TypeAlias, TypeVar

from msgspec import Meta, Struct
from msgspec.structs import astuple

from tallystick.common.errors import fail_invariant, require_present
from tallystick.contracts.aml.active_limits import active_rules
from tallystick.contracts.aml.controls import Controls
from tallystick.contracts.aml.evaluation import AML_EVALUATORS
from tallystick.contracts.aml.rolling_window import Window, hours_since_epoch
from tallystick.contracts.deadlines import id_reservation_ms, id_reuse_cutoff_ms
from tallystick.contracts.protocol_levels import LEVEL_KEY, Level, decode_level
from tallystick.contracts.queue_book import PassReport, QueueBook
from tallystick.contracts.work_meter import QUEUE_BYTES_PER_UNIT, WorkMeter
from tallystick.network.proofs.bank_records import BANKS_KEY
from tallystick.network.proofs.hold_records import WaitingRecord
from tallystick.network.proofs.pending_records import LimitUsage
from tallystick.network.proofs.queue_records import QUEUE
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64, Hash
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import EngineName, Genesis, Parameters
from tallystick.network.wire.ids import AccountId, BodyId, TxDigest
from tallystick.network.wire.membership import (
    BlsKey,
    EpochMembers,
    MemberEntry,
    MemberId,
    Name,
    SpareEntry,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    AssetCode,
    Instruction,
    KeyBytes,
    Payment,
    Transaction,
)
from tallystick.network.wire.transactions.controls import NOT_ASSESSED, Assessment

T = TypeVar("T")
U32 = Annotated[int, Meta(ge=0, lt=2**32)]

RULES_KEY = b"rules"
MEMBERS_KEY = b"members"


def account_key(account: bytes) -> bytes:
    """Return the state key for a 20-byte account id."""
    return b"account/" + account


def asset_key(code: str) -> bytes:
    return b"asset/" + code.encode("ascii")


def participant_key(participant: int) -> bytes:
    return b"participant/" + participant.to_bytes(4, "big")


class _AccountRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The stored form of an account, sorted by asset code. Balances that reach zero are kept."""

    format: Literal[1]
    participant: U32
    serial: U64
    tier: Annotated[int, Meta(ge=0, le=3)]
    threshold: Annotated[int, Meta(ge=1, le=bounds.SIGNATURES_MAX)]
    keys: Annotated[tuple[KeyBytes, ...], Meta(min_length=1, max_length=bounds.SIGNATURES_MAX)]
    balances: Annotated[tuple[tuple[AssetCode, U64], ...], Meta(max_length=bounds.ASSETS_MAX)]
    sent: Annotated[tuple[tuple[AssetCode, Window], ...], Meta(max_length=bounds.ASSETS_MAX)]
    began: U64 = 0
    ended: U64 = 0


ACCOUNT = Codec(_AccountRecord, bytes_max=65_536)
"""The codec for account records. 64 assets with 25 AML buckets each need about 40,000 bytes."""


class Account(Struct, array_like=True, tag=1, gc=False):
    """An account in memory. Copy it before modifying it.

    The fields are in record order, so decoding takes a single step.
    """

    participant: int
    serial: int
    """The account's number within its participant. The root account is 0."""
    tier: int
    threshold: int
    keys: tuple[bytes, ...]
    balances: tuple[tuple[str, int], ...] = ()
    """(asset code, balance in minor units), sorted by code. Balances are never negative."""
    sent: tuple[tuple[str, Window], ...] = ()
    """(asset code, amounts sent in the last 24 hours), sorted by code."""
    began: int = 0
    """The number of this account's payments that have ever been held.

    The record includes `began` and `ended` only after the first hold.
    """
    ended: int = 0
    """The number of held payments that have been resolved.

    Together with `began`, it lets a statement prove that it is complete.
    """
    seed: bytes = b""
    """16 random bytes that blind the account's leaf in the state tree. Stored outside the
    record.
    """

    def balance(self, code: str) -> int:
        """Return the account's balance of an asset in minor units, or 0 if it never held any."""
        for asset_code, amount_minor in self.balances:
            if asset_code == code:
                return amount_minor
        return 0

    def set_balance(self, code: str, amount_minor: int) -> None:
        """Set a balance. Contracts use `WorkingSet.add_balance` instead."""
        self.balances = _with_asset_value(self.balances, code, amount_minor)

    def window(self, code: str) -> Window | None:
        """Return the account's hourly outgoing totals for an asset, or None if it never sent
        any.
        """
        for asset_code, window in self.sent:
            if asset_code == code:
                return window
        return None

    def set_window(self, code: str, window: Window) -> None:
        self.sent = _with_asset_value(self.sent, code, window)

    def encode(self) -> bytes:
        """Return the canonical encoding of the account record.

        It excludes `seed`, the random salt of the account's leaf in the state tree.
        """
        if self.began:
            fields_without_seed = astuple(self)[:-1]
            return _encode((1, *fields_without_seed))
        return _encode(
            (
                1,  # format version
                self.participant,
                self.serial,
                self.tier,
                self.threshold,
                self.keys,
                self.balances,
                self.sent,
            )
        )

    @classmethod
    def decode(cls, value: bytes, seed: bytes) -> "Account":
        """Decode an account record from an untrusted source, such as a snapshot.

        Raises `Refused` if the bytes are not a valid canonical encoding.
        """
        if len(value) > ACCOUNT.bytes_max:
            raise Refused(RejectReason.OVERSIZED, bytes=len(value), bytes_max=ACCOUNT.bytes_max)
        record = ACCOUNT.decode_trusted(value)
        for entries in (record.balances, record.sent):
            is_out_of_order = len(entries) > 1 and any(
                previous[0] >= current[0] for previous, current in pairwise(entries)
            )
            if is_out_of_order:
                raise Refused(
                    RejectReason.NON_CANONICAL, "asset codes must be unique and in ascending order"
                )
        for _, window in record.sent:
            window.check()
        account = cls.decode_trusted(value, seed)
        if account.encode() != value:
            raise Refused(RejectReason.NON_CANONICAL)
        return account

    @staticmethod
    def decode_trusted(value: bytes, seed: bytes) -> "Account":
        """Decode a trusted account record: one written locally or covered by a certified state
        root.
        """
        account = _decode_own(value)
        account.seed = seed
        return account

    def copy(self) -> "Account":
        """Return a shallow copy that is safe to modify, because all field values are immutable."""
        return self.__copy__()  # type: ignore[attr-defined, no-any-return]  # what `copy.copy` calls, for a third of its time


_encode = ACCOUNT.encode
_decode_own = Codec(Account, ACCOUNT.bytes_max).decode_trusted


def _with_asset_value(
    entries: tuple[tuple[str, T], ...], code: str, value: T
) -> tuple[tuple[str, T], ...]:
    """Return a copy of a list of (asset code, value) pairs with one asset's value added or
    replaced, sorted by asset code.
    """
    if len(entries) == 1 and entries[0][0] == code:  # the common case
        return ((code, value),)
    index = bisect_left(entries, code, key=itemgetter(0))
    is_present = index < len(entries) and entries[index][0] == code
    return (*entries[:index], (code, value), *entries[index + is_present :])


class Asset(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of an asset. The asset code is part of the key."""

    format: Literal[1]
    exponent: Annotated[int, Meta(ge=0, le=bounds.ASSET_EXPONENT_MAX)]
    issuer: U32
    """The participant that has the sole right to issue the asset."""
    supply_cap_minor: U64
    supply_minor: U64


class Participant(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of a participant."""

    format: Literal[1]
    name: Name
    next_serial: U64
    """The serial number of the next account that the participant opens."""


class RetiredValidator(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A validator that left before level 7. Later ones are in `contracts.validator_keys`."""

    id: MemberId
    vote_key: Hash
    tls_key_hash: Hash


class Membership(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record that lists the current validators, the former validators, and the ids
    reserved for replacement validators. Each list is sorted by id.
    """

    format: Literal[1, 2]
    """Format 2 is used from level 2 and has the same fields.

    Releases that predate level 2 refuse it, and therefore refuse the ledger.
    """
    epoch: U64
    governor: U32
    members: Annotated[tuple[MemberEntry, ...], Meta(min_length=1, max_length=bounds.MEMBERS_MAX)]
    spares: Annotated[tuple[SpareEntry, ...], Meta(max_length=bounds.SPARES_MAX)]
    retired: Annotated[tuple[RetiredValidator, ...], Meta(max_length=2**16)]
    checkpoint_keys: Annotated[tuple[BlsKey, ...], Meta(max_length=bounds.MEMBERS_MAX)]
    """One key per validator, in the order of `members`. Empty if the network has no checkpoints."""

    def to_epoch_members(self) -> EpochMembers:
        """Return the validator set of this epoch.

        The last block of the previous epoch commits to its digest in `Result.next_epoch`.
        """
        return EpochMembers(self.epoch, self.members, self.checkpoint_keys)


MEMBERSHIP = Codec(Membership, bytes_max=8 * 1024 * 1024)
ASSET = Codec(Asset, bytes_max=128)
PARTICIPANT = Codec(Participant, bytes_max=512)


class StateReader(Protocol):
    """Read access to the state of a block's parent. Callers must not modify returned values."""

    def account(self, account: bytes, /) -> Account | None:
        """Return the account with this id, or None if it does not exist."""
        ...

    def record(self, key: bytes, /) -> bytes | None:
        """Return the value of a non-account record, or None if it does not exist."""
        ...

    def find_used_ids(self, keys: AbstractSet[bytes], since_ms: int, /) -> dict[bytes, bytes]:
        """Check which of the given idempotency keys have been used since `since_ms`. Return each
        used key with the digest of the transaction that used it.

        A key is the account id followed by the transaction's id.
        """
        ...

    def find_rejected_without_id(self, body_ids: AbstractSet[bytes], /) -> AbstractSet[bytes]:
        """Return those of the given transaction hashes that are already on the ledger as rejections
        that did not use up an idempotency key, such as for wrong signing keys.
        """
        ...

    def read_window_entries(self, start_ms: int, begin: int, end: int, /) -> Sequence[bytes]:
        """Return a slice of the sorted replay protection entries for the transactions whose
        deadlines fall in one time window.

        The expiry window starts at `start_ms`, and the slice is entries `begin` to `end - 1`.
        Called only for a window that can no longer receive entries and is not yet closed.
        """
        ...


def read_level(state: StateReader) -> Level:
    """Return the protocol level of `state`, under which the next block is validated and executed.

    Raises `InvariantError` if this release does not support the level.
    """
    return decode_level(state.record(LEVEL_KEY))


class CheckedTransaction(Protocol):
    """A canonically encoded transaction whose signatures are valid for the keys that it carries.

    Execution checks whether those keys belong to the account.
    """

    @property
    def transaction(self) -> Transaction: ...
    @property
    def body_id(self) -> BodyId: ...
    @property
    def digest(self) -> TxDigest: ...
    @property
    def key(self) -> bytes:
        """The 52-byte idempotency key: account ‖ id."""
        ...


@dataclass(frozen=True, slots=True)
class BlockInput:
    """A block as input to execution, without consensus data such as view, proposer or votes."""

    chain: int
    lane: int
    height: int
    time_ms: int
    engine: EngineName
    """The consensus engine, which determines the allowed sizes of the validator set."""
    parameters: Parameters
    transactions: Sequence[CheckedTransaction]
    founding_assets: int = bounds.ASSETS_MAX
    """The number of assets in the genesis document, which limits how many can be added."""
    genesis: Genesis | None = None
    """The source of the founding banks and assets. Required to execute a `ChangeBank`."""


class ResolvedPayment(Struct, frozen=True, gc=False):
    """A payment that was pending, with its final outcome in this block."""

    digest: TxDigest
    raw: bytes
    """The encoded payment, which its receipt needs even after the original block is pruned."""
    transaction: Payment | Instruction
    status: int
    """The final `Status`, as a number."""
    reason: int
    """The `RejectReason` number, or 0 if the payment settled."""
    cause: int
    """The `Cause` that resolved the payment, as a number."""
    moved: tuple[int, ...] = ()
    """The minor units that each leg moved. Empty unless the payment settled."""


class EndingInstruction(Struct, frozen=True, gc=False):
    """An ended instruction whose funds move after the block's transactions have executed."""

    outcome: ResolvedPayment
    reserved: tuple[tuple[str, int], ...]
    is_blocked: bool = False
    """Whether the reserved funds are blocked as they return."""


class PendingResolution(Struct, frozen=True, gc=False):
    """A resolved held payment whose funds move after the block's transactions have executed."""

    digest: TxDigest
    record: WaitingRecord
    cause: int
    """The `Cause` that resolved the payment, as a number."""
    is_blocked: bool = False
    """Whether the reserved funds are blocked as they return."""
    counted: tuple[LimitUsage, int, tuple[str, ...]] | None = None
    """From level 8, what `release_usage` needs if a released payment fails after all."""


@dataclass(frozen=True, slots=True)
class BlockResult:
    """All state changes and outcomes of a block, in execution order."""

    accounts: dict[bytes, Account]
    """The changed accounts after the block, by account id."""
    records: dict[bytes, bytes | None]
    """All other changed records, by key. None means that the record was deleted."""
    outcomes: list[bytes]
    """The receipts tree's leaves: one encoded `Outcome` per transaction, then one per `ended`
    entry.
    """
    reasons: list[int]
    """The `RejectReason` number of each transaction, or 0 if it settled."""
    used_ids: dict[bytes, bytes]
    """The digest of the transaction that used each 52-byte (account ‖ id) key."""
    rejected_without_id: list[bytes]
    """The body ids of the transactions that were rejected without using their id."""
    replay_entries: dict[int, bytes]
    """The block's concatenated entries for each expiry window, keyed by its start in
    milliseconds.
    """
    next_members: EpochMembers | None = None
    """The next epoch's validator set, if this block ends its epoch."""
    rekeyed: Sequence[bytes] = ()
    """The ids of accounts that were opened, or got new keys or signing limits."""
    findings: Sequence[bytes] = ()
    """Each transaction's encoded `ShownFindings` (or empty bytes), if outcomes only commit to
    them.
    """
    resolved_payments: Sequence[ResolvedPayment] = ()
    """The held payments that this block resolved, in outcome order.

    Their funds move in this order after all of the block's transactions. A consumer that applies
    the outcomes sequentially therefore computes correct, non-negative balances. The payments of
    a netting pass come last and move as one step, so their credits must be applied first.
    """
    passes: Sequence[PassReport] = ()
    incoming: bytes = b""
    """The encoded `IncomingBatch`, or empty bytes if no payee's rule reported or rejected."""
    work: int = 0
    """The metered work of the whole block, or 0 at a level without a meter. It is not state."""
    transaction_work: Sequence[int] = ()
    """Each transaction's part of `work`, if there is a meter. It is neither hashed nor stored."""


class WorkingAccounts(dict[bytes, Account | None]):
    """A block's modifiable copies of accounts, by id, loaded lazily from the parent state.

    The value is None if the account does not exist.
    """

    def __init__(self, state: StateReader, meter: WorkMeter) -> None:
        super().__init__()
        self._meter = meter
        self.before: dict[bytes, Account | None] = {}
        """The unmodified accounts from the parent state."""
        self._read = state.account

    def __missing__(self, account_id: bytes) -> Account | None:
        before = self.before[account_id] = self._read(account_id)
        if before is None:
            self[account_id] = None
            return None
        if len(before.balances) > 2:  # a transaction's own cost covers accounts with two assets
            self._meter.work += len(before.balances) + len(before.sent)
        account = self[account_id] = before.copy()
        return account


class WorkingAssets(dict[str, Asset | None]):
    """A block's view of assets, by code, loaded lazily from the parent state.

    The value is None if the asset does not exist.
    """

    def __init__(self, state: StateReader) -> None:
        super().__init__()
        self._read = state.record

    def __missing__(self, code: str) -> Asset | None:
        asset = self[code] = decode_record(ASSET, self._read(asset_key(code)))
        return asset


class MeteredState:
    """A `StateReader` that charges a block for each record that it reads."""

    def __init__(self, state: StateReader, meter: WorkMeter) -> None:
        self.account, self.find_used_ids = state.account, state.find_used_ids
        self.find_rejected_without_id = state.find_rejected_without_id
        self.read_window_entries = state.read_window_entries
        self._read, self._meter = state.record, meter

    def record(self, key: bytes, /) -> bytes | None:
        return self._meter.charge_record_read(self._read(key))

    def read_queue_record(self, key: bytes, /) -> bytes | None:
        """Read a record for `QueueBook`, which decodes each queue once and caches the rest."""
        value = self._read(key)
        if value is not None and key.startswith(QUEUE):
            self._meter.work += len(value) // QUEUE_BYTES_PER_UNIT
        return value


Assess: TypeAlias = Callable[["WorkingSet", int, bytes, bool], Assessment]
"""Looks up the attestations about a payment; see `attestations.get_assessment`."""


class WorkingSet:
    """A writable overlay on the parent state that accumulates a block's changes."""

    def __init__(
        self, state: StateReader, block: BlockInput, assess: Assess = lambda *_: NOT_ASSESSED
    ) -> None:
        self.meter = WorkMeter()
        self.state = MeteredState(state, self.meter)
        self.level = read_level(state)
        """The protocol level under which the block executes."""
        self.evaluate_aml = AML_EVALUATORS[self.level.aml]
        """This level's AML evaluation function; see `tallystick.contracts.aml.evaluation`."""
        self.chain = block.chain
        self.height = block.height
        self.time_ms = block.time_ms
        self.engine = block.engine
        self.founding_assets = block.founding_assets
        self.genesis = block.genesis
        self.window_ms = block.parameters.window_ms
        self.max_validity_ms = block.parameters.max_validity_ms
        self.id_reserved_ms = id_reservation_ms(block.parameters)
        self.hour = hours_since_epoch(block.time_ms)
        self.rules = active_rules(state.record(RULES_KEY), block.height)
        self.accounts = WorkingAccounts(state, self.meter)
        self.changed_accounts: dict[bytes, Account] = {}
        """The accounts that the block has changed. Contracts must add every account that they
        modify.
        """
        self.rekeyed: list[bytes] = []
        """The ids of accounts that were opened, or got new keys or signing limits."""
        self.used_ids: dict[bytes, bytes] = {}
        """The digest of the transaction in this block that used each (account ‖ id) key."""
        since_ms = id_reuse_cutoff_ms(block.time_ms, block.parameters)
        self.previously_used_ids = state.find_used_ids(
            {checked.key for checked in block.transactions}, since_ms
        )
        """Like `used_ids`, for keys that earlier blocks used and that are still reserved. Read once
        per block.
        """
        self.assets = WorkingAssets(state)
        self.participants: dict[int, Participant] = {}
        self.issued: dict[str, int] = {}
        """The minor units issued in this block, by asset code."""
        self.membership: Membership | None = None
        """The next epoch's validator set, once a change to it has settled in this block."""
        self.is_membership_from_bank = False
        """Whether a bank made that change, and not the governor."""
        self.written_records: dict[bytes, bytes | None] = {}
        """All other records written so far in this block, by key. None means deleted."""
        self.ended_payments: list[PendingResolution | EndingInstruction] = []
        """The pending payments that this block has ended so far."""
        self.controls = Controls(self, partial(assess, self), state.record, self.meter)
        """The limit rows, customers and restrictions. Use only if `level.controls` is set."""
        self.controls.checks_every_payee_bank = self.level.checks_every_payee_bank
        self.controls.awaits_attesters = self.level.binds_grants
        if self.level.changes_banks:
            self.controls.load_bank_flags(state.record(BANKS_KEY))
        self.queues = QueueBook(self.state.read_queue_record, block.time_ms)
        """The banks' queues and the calendars. Use only if `level.queues` is set."""

    def account_changes(self) -> list[tuple[Account | None, Account]]:
        """Return (before, after) for each changed account. `before` is None for a new account."""
        before = self.accounts.before
        return [(before[key], account) for key, account in self.changed_accounts.items()]

    def add_account(self, account_id: AccountId, account: Account) -> None:
        if self.accounts[account_id] is not None:
            fail_invariant("the ledger assigned the same account id twice", account=account_id)
        self.accounts[account_id] = self.changed_accounts[account_id] = account
        self.rekeyed.append(account_id)

    def add_balance(self, account_id: bytes, asset: str, change_minor: int) -> None:
        """Increase or decrease an existing account's balance, and its customer's total with it."""
        account = require_present(
            self.accounts[account_id], "funds moved to or from a missing account"
        )
        account.set_balance(asset, account.balance(asset) + change_minor)
        self.changed_accounts[account_id] = account
        if self.level.controls:
            self.controls.add_holdings(account_id, asset, change_minor)

    def may_predate(self, transaction: Transaction, time_ms: int) -> bool:
        """Return whether a transaction could have been ordered at an earlier block time.

        If so, it may have been signed without knowledge of what happened then.
        """
        return transaction.valid_until_ms - self.max_validity_ms <= time_ms

    def has_participant(self, number: int) -> bool:
        """Return whether a participant exists, even if this block admitted it."""
        return number in self.participants or self.state.record(participant_key(number)) is not None

    def get_participant(self, number: int) -> Participant:
        """Return the record of a participant that is known to exist."""
        participant = self.participants.get(number)
        if participant is None:
            stored = decode_record(PARTICIPANT, self.state.record(participant_key(number)))
            participant = require_present(
                stored, "the record of an account's participant is missing", participant=number
            )
        return participant

    def record(self, key: bytes) -> bytes | None:
        """Return a record's current value in this block.

        Do not use this for records that have a dedicated attribute, such as accounts and assets.
        """
        if key in self.written_records:
            return self.meter.charge_record_read(self.written_records[key])
        return self.state.record(key)

    def delete(self, key: bytes) -> None:
        """Delete a record. One that this block created leaves no trace."""
        if self.state.record(key) is None:
            self.written_records.pop(key, None)
        else:
            self.written_records[key] = None

    def changed_records(self) -> dict[bytes, bytes | None]:
        """Return the encoded state records that the block changed, except for accounts and replay
        protection records.
        """
        records: dict[bytes, bytes | None] = {
            asset_key(code): ASSET.encode(require_present(self.assets[code], code))
            for code in self.issued
        }
        for participant_id, participant in self.participants.items():
            records[participant_key(participant_id)] = PARTICIPANT.encode(participant)
        if self.membership is not None:
            records[MEMBERS_KEY] = MEMBERSHIP.encode(self.membership)
        records.update(self.written_records)
        records.update(self.controls.changed_records())
        return records


def decode_record(codec: Codec[T], value: bytes | None) -> T | None:
    """Decode a record that this node wrote itself, or return None if `value` is None.

    Raises `InvariantError` if decoding fails, because that indicates a bug.
    """
    if value is None:
        return None
    try:
        return codec.decode(value)
    except Refused as error:
        fail_invariant("cannot decode a ledger state record", detail=error.detail)
