"""The base state: what a books service needs to start at one height without the earlier blocks.

`BaseStateBuilder` derives it from the ledger's state records. On an ordinary network, the books
service runs it on the whole state, which it has checked against the certified state root. On a
confidential network, validators run it for one bank and sign the result.

Both responses are a series of frames: a 4-byte length and that many bytes. A zero length ends them.
"""

from collections.abc import Iterator
from hashlib import sha256
from struct import Struct as Layout
from typing import Any, Final

import msgspec
from msgspec import Struct

from tallystick.network.proofs import control_records as controls
from tallystick.network.proofs.bank_records import BANKS_KEY, RECOVERY_PREFIX
from tallystick.network.proofs.business_calendar import CALENDAR
from tallystick.network.proofs.feed_pages import ANNOUNCED_SERIALS
from tallystick.network.proofs.governance_records import OUTGOING_AUTHOR, RULES_KEY
from tallystick.network.proofs.hold_records import WAITING, select_held_payment_codec
from tallystick.network.proofs.pending_records import (
    PAUSE,
    PAUSE_RECORD,
    PENDING,
    PENDING_RECORD,
    PendingState,
)
from tallystick.network.proofs.queue_records import QUEUE
from tallystick.network.proofs.state_records import find_record_owner_bank
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.transactions import NewAsset, all_parties
from tallystick.network.wire.transactions.codec import decode_canonical

HEIGHT_KEY: Final = b""
"""In a whole state, the key of the one row that is no record. Its value is the height (8 bytes)."""
ROLE_PREFIX: Final = b"role/"
GOVERNANCE_PREFIXES: Final = (RULES_KEY, BANKS_KEY, RECOVERY_PREFIX, ROLE_PREFIX)
"""The records that the books service otherwise derives by replaying signed changes."""

ACCOUNT_PREFIXES: Final = (controls.CONTROLS, controls.BLOCKED_AMOUNT)
"""The records of one account. In a base state, their keys end with its id."""

_PUBLIC_PREFIXES: Final = (*GOVERNANCE_PREFIXES, b"level", CALENDAR, controls.NETWORK_LIMITS)
_BANK_PREFIXES: Final = (controls.BANK_LIMITS, controls.BANK_ROLE, controls.CUSTOMER, QUEUE)
_STATEMENT: Final = Layout(">16sQHIQ32s")


class BaseAccount(Struct, array_like=True, frozen=True, gc=False):
    """The leading fields of an account's state record."""

    format: int
    bank: int
    serial: int
    tier: int
    threshold: int
    keys: tuple[bytes, ...]
    balances: tuple[tuple[str, int], ...]


class BasePayment(Struct, array_like=True, frozen=True, gc=False):
    """A pending payment."""

    digest: bytes
    body: bytes
    state: int
    """A `PendingState` value."""
    reason: int
    is_paused: bool = False


class BaseState(Struct, array_like=True, frozen=True):
    """The state after one block. Every field is sorted, so that validators sign the same bytes."""

    records: dict[bytes, bytes]
    """Governance, limit, control, calendar and queue records by key, without seeds or counters."""
    assets: tuple[NewAsset, ...]
    """The current terms of every asset, without its supply."""
    accounts: dict[bytes, BaseAccount] = {}
    payments: tuple[BasePayment, ...] = ()
    serial_ends: dict[int, int] = {}
    """For one bank's state, each bank's latest `Announcement`."""


_decode_account: Final = msgspec.msgpack.Decoder(BaseAccount).decode


class BaseStateBuilder:
    """Collects trusted state records in any order. With `bank`, keeps only what its feed shows."""

    def __init__(self, bank: int | None = None) -> None:
        self._bank = bank
        self._records: dict[bytes, bytes] = {}
        self._assets: dict[str, NewAsset] = {}
        self._accounts: dict[bytes, BaseAccount] = {}
        self._payments: dict[bytes, BasePayment] = {}
        self._paused_digests: set[bytes] = set()
        self._serial_ends: dict[int, int] = {}

    def add(self, key: bytes, value: bytes) -> None:
        """Add one account or other record."""
        name = key.partition(b"/")[2]
        if key.startswith(ACCOUNT_KEY_PREFIX):
            self._add_account(name, _decode_account(value))
        elif key.startswith(b"asset/"):
            _, _, issuer, cap_minor, _ = msgspec.msgpack.decode(value)
            self._assets[name.decode()] = NewAsset(name.decode(), issuer, cap_minor)
        elif key.startswith(PENDING):
            record = PENDING_RECORD.decode_trusted(value)
            if record.state:
                fields = record.digest, record.instruction, record.state, record.reason
                self._payments[record.digest] = BasePayment(*fields)
        elif key.startswith(WAITING):
            held = select_held_payment_codec(value).decode_trusted(value)
            digest = name[4:]
            self._payments[digest] = BasePayment(
                digest, held.payment, int(PendingState.REVIEW), held.reason
            )
        elif key.startswith(PAUSE) and PAUSE_RECORD.decode_trusted(value).is_paused:
            self._paused_digests.add(name[:32])
        elif key.startswith(controls.CONTROLS):
            self._add_controls(controls.CONTROLS + name[:20], value)
        elif key.startswith(controls.BLOCKED_AMOUNT):
            block = controls.BLOCKED_AMOUNT_RECORD.decode_trusted(value).restrictions[0]
            self._records[controls.BLOCKED_AMOUNT + block.reference + name[:20]] = value
        elif self._is_visible_record(key):
            if key.startswith(controls.CUSTOMER):
                self._add_controls(key, value)
            else:
                self._records[key] = value

    def build(self) -> BaseState:
        """Return the base state of all records that were added."""
        records = {
            key: value
            for key, value in sorted(self._records.items())
            if not key.startswith(ACCOUNT_PREFIXES) or self._is_own(key[-20:])
        }
        assets = tuple(asset for _, asset in sorted(self._assets.items()))
        accounts, serial_ends = sorted(self._accounts.items()), sorted(self._serial_ends.items())
        payments = tuple(self._iter_payments())
        return BaseState(records, assets, dict(accounts), payments, dict(serial_ends))

    def _add_account(self, account_id: bytes, account: BaseAccount) -> None:
        if self._bank in (None, account.bank):
            self._accounts[account_id] = account
            return
        if account.serial == 0:  # only a root account's keys are public
            self._accounts[account_id] = msgspec.structs.replace(account, tier=0, balances=())
        serial_end = account.serial - account.serial % ANNOUNCED_SERIALS + ANNOUNCED_SERIALS
        self._serial_ends[account.bank] = max(serial_end, self._serial_ends.get(account.bank, 0))

    def _add_controls(self, key: bytes, value: bytes) -> None:
        record = controls.CONTROLS_RECORD.decode_trusted(value)
        restrictions = tuple(entry for entry in record.restrictions if not entry.is_total)
        if record.customer or restrictions or record.limits:
            reduced = controls.ControlsRecord(1, record.customer, (), restrictions, record.limits)
            self._records[key] = controls.CONTROLS_RECORD.encode(reduced)

    def _is_visible_record(self, key: bytes) -> bool:
        if key.endswith(OUTGOING_AUTHOR.encode()):  # only the ledger writes and reads it
            return False
        if key.startswith(_BANK_PREFIXES):
            return self._bank in (None, find_record_owner_bank(key))
        return key.startswith(_PUBLIC_PREFIXES)

    def _is_own(self, account_id: bytes) -> bool:
        account = self._accounts.get(account_id)
        return account is not None and self._bank in (None, account.bank)

    def _iter_payments(self) -> Iterator[BasePayment]:
        """Yield the visible payments. As in `find_audience`, holds and queues are the payer's."""
        for digest, payment in sorted(self._payments.items()):
            transaction: Any = decode_canonical(payment.body)
            is_shared = payment.state in (PendingState.CAPTURE, PendingState.COUNTERPARTY)
            if self._is_own(transaction.account):
                yield msgspec.structs.replace(payment, is_paused=digest in self._paused_digests)
            elif is_shared and any(map(self._is_own, all_parties(transaction))):
                yield payment


def build_base_statement(chain: int, lane: int, bank: int, height: int, state: bytes) -> bytes:
    """Return what a validator signs about a bank's encoded `BaseState` after block `height`."""
    return _STATEMENT.pack(b"tallystick/base\0", chain, lane, bank, height, sha256(state).digest())


def encode_frame(content: bytes) -> bytes:
    """Return one frame of a response. An empty one is the end marker."""
    return len(content).to_bytes(4, "big") + content
