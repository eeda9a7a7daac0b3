"""Records the transactions that may weaken a control, but that the ledger must allow.

Each one also has an ordinary use, so it raises an alert instead of being rejected. They are rare,
so each is applied in ledger order directly to the tables. `queries.control_warnings` reads them.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from sqlalchemy import Column, Connection, select

from tallystick.network.proofs.governance_records import FREEZE_AUTHORITY, GOVERNOR, NOTICE_MS
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Appoint,
    Change,
    ChangeBank,
    ChangePolicy,
    OpenAccount,
    ReplaceKeys,
    Seize,
    TwoAbove,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.codec import decode_canonical, encode
from tallystick.network.wire.transactions.queues import ExtendDay
from tallystick.services.books.index.projection.bank_changes import get_root_account
from tallystick.services.database.blocks.decoded_transactions import (
    RawOutcome,
    TransactionWithOutcome,
)
from tallystick.services.database.queries.control_warnings import WarningKind
from tallystick.services.database.tables.ledger import Tables
from tallystick.services.sql.bulk_insert import insert_row

_WATCHED_KINDS: Final = (Appoint, Change, ChangeBank, ChangePolicy, ExtendDay, ReplaceKeys, Seize)
_APPROVING_ROLES: Final = (GOVERNOR, FREEZE_AUTHORITY)


class AuthorityEvent(NamedTuple):
    """A transaction that grants or uses authority."""

    position: int
    time_ms: int
    transaction: Any
    outcome: RawOutcome


def select_authority_events(
    positions: Iterable[int], time_ms: int, pairs: Sequence[TransactionWithOutcome]
) -> Iterator[AuthorityEvent]:
    """Yield the transactions of a block that `write_control_warnings` needs."""
    for position, (transaction, outcome) in zip(positions, pairs, strict=True):
        if outcome.status != Status.SETTLED:
            is_needed = outcome.reason in (
                RejectReason.MEMBER_KEY_USED.number,
                RejectReason.BAD_CHECKPOINT_KEY.number,
            )
        elif isinstance(transaction, OpenAccount):
            is_needed = transaction.threshold > 1
        else:
            is_needed = isinstance(transaction, _WATCHED_KINDS)
        if is_needed:
            yield AuthorityEvent(position, time_ms, transaction, outcome)


def write_control_warnings(
    connection: Connection, tables: Tables, events: Sequence[AuthorityEvent]
) -> None:
    """Apply the events of one batch. Its accounts must already be written."""
    accounts = tables.accounts.c
    for event in events:
        if (kind := _GrantWriter(connection, tables, event).apply()) is not None:
            sender = accounts.account == event.transaction.account
            bank = connection.scalar(select(accounts.participant).where(sender))
            warnings = tables.controls.warnings
            insert_row(connection, warnings, position=event.position, kind=kind.value, bank=bank)


class _GrantWriter:
    """Writes the grants of one event, and compares it with the earlier ones."""

    def __init__(self, connection: Connection, tables: Tables, event: AuthorityEvent) -> None:
        self._connection, self._table, self._event = connection, tables.controls.grants, event

    def apply(self) -> WarningKind | None:
        """Write the event's grants, and return the warning that it causes, if any."""
        transaction, outcome = self._event.transaction, self._event.outcome
        if outcome.status != Status.SETTLED:
            return WarningKind.VALIDATOR_KEY
        match transaction:
            case Seize() | ExtendDay():
                return self._check_approvers(transaction)
            case ReplaceKeys():
                return self._apply_key_replacement(transaction)
            case Appoint():
                return self._apply_appointment(transaction)
            case OpenAccount():
                self._write(outcome.opened, is_new=False, threshold=transaction.threshold)
            case ChangeBank(action=BankAction.COMPLETE_RECOVERY):
                self._write(get_root_account(transaction.chain, transaction.bank))
            case Change() | ChangePolicy():
                roles = transaction.roles
                for holder in sorted({r.holder for r in roles if r.role in _APPROVING_ROLES}):
                    self._write(holder)
        return None

    def _check_approvers(self, transaction: Seize | ExtendDay) -> WarningKind | None:
        approvers = filter(any, (transaction.account, transaction.cosigner))
        grant_times = (self._read_latest(account, self._table.c.time_ms) for account in approvers)
        is_recent = any(
            time_ms is not None and self._event.time_ms < time_ms + NOTICE_MS
            for time_ms in grant_times
        )
        return WarningKind.NEW_APPROVER if is_recent else None

    def _apply_key_replacement(self, replacement: ReplaceKeys) -> WarningKind | None:
        was_joint = (self._read_latest(replacement.holder, self._table.c.threshold) or 1) > 1
        self._write(replacement.holder, threshold=replacement.threshold)
        is_by_bank = replacement.account != replacement.holder
        return WarningKind.JOINT_ACCOUNT if was_joint and is_by_bank else None

    def _apply_appointment(self, appointment: Appoint) -> WarningKind | None:
        body = self._read_latest(appointment.account, self._table.c.appointment)
        previous: Any = None if body is None else decode_canonical(body)
        known_accounts = {appointment.account, *(previous.deciders if previous else ())}
        self._write(appointment.account, is_new=False, appointment=encode(appointment))
        for reviewer in appointment.deciders:
            if reviewer not in known_accounts:
                self._write(reviewer)
        is_weaker = previous is not None and _is_weaker(appointment.two_above, previous.two_above)
        return WarningKind.DUAL_APPROVAL if is_weaker else None

    def _read_latest(self, account: bytes, column: Column[Any]) -> Any:
        """Return the last value that an account's rows have in a column, or None."""
        grants = self._table.c
        query = select(column).where(grants.account == account, column.is_not(None))
        return self._connection.scalar(query.order_by(grants.position.desc()).limit(1))

    def _write(
        self,
        account: bytes,
        *,
        is_new: bool = True,
        threshold: int | None = None,
        appointment: bytes | None = None,
    ) -> None:
        insert_row(
            self._connection,
            self._table,
            account=account,
            position=self._event.position,
            time_ms=self._event.time_ms if is_new else None,
            threshold=threshold,
            appointment=appointment,
        )


def _is_weaker(new: Sequence[TwoAbove], old: Sequence[TwoAbove]) -> bool:
    """Return whether one reviewer can now release a payment that needed two.

    An empty list needs one reviewer for everything, and any other needs two in an unlisted asset.
    """
    old_minor = {threshold.asset: threshold.amount_minor for threshold in old}
    is_raised = any(item.amount_minor > old_minor.get(item.asset, 0) for item in new)
    return bool(old) and (is_raised or not new)
