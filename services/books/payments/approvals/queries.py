"""Reads approvals, and derives each one's state from its history and from the ledger.

No outcome is stored. An approval therefore shows what the ledger recorded even if the server that
submitted it crashed, or if a restore lost the last signature.
"""

from dataclasses import dataclass
from enum import StrEnum
from string import hexdigits
from typing import Final

from sqlalchemy import ColumnElement, not_, select

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused, require_present
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.store.approvals import (
    StepAction,
    StoredApproval,
    decrypt_approvals,
)
from tallystick.services.books.database.store.tables import APPROVALS
from tallystick.services.books.database.tables import id_suffix
from tallystick.services.books.database.view_models import AsOf, IndexedPayment
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.payments.duplicate_check import find_payment_by_key
from tallystick.services.personal_data.authors import resolve_pseudonyms
from tallystick.services.personal_data.vault import Vault

PAGE_SIZE: Final = 25
ID_DIGITS_MIN: Final = 12
"""Shortest accepted prefix of an id, so that a typing error does not select another approval."""


class ApprovalState(StrEnum):
    """Where an approval stands. Only `WAITING` accepts a signature."""

    WAITING = "waiting"
    APPROVED = "approved"
    """It has all signatures, and the ledger has no outcome yet. It may still settle."""
    PENDING = "pending"
    """The ledger has queued or held it, or has reserved its funds."""
    SETTLED = "settled"
    REJECTED = "rejected"
    EXPIRED = "expired"
    DECLINED = "declined"
    OUTDATED = "outdated"
    """The account's keys or threshold changed after it was prepared."""
    SUPERSEDED = "superseded"
    """Another transaction has used its id. That transaction may have made the same payment."""


@dataclass(frozen=True, slots=True)
class ApprovalView:
    """An approval with its current state."""

    stored: StoredApproval
    state: ApprovalState
    payment: IndexedPayment | None
    """The ledger's record of the transaction that used the id, if there is one."""
    author_names: dict[str, str]
    """The user name for each pseudonym in the history."""
    as_of: AsOf

    @property
    def id(self) -> str:
        return self.stored.digest.hex()


@dataclass(frozen=True, slots=True)
class ApprovalPage:
    """One page of approvals, newest first, and the cursor of the next page."""

    approvals: tuple[ApprovalView, ...]
    next: int | None
    as_of: AsOf


def visibility_condition(viewer: Viewer) -> ColumnElement[bool]:
    """Return the condition that selects a viewer's approvals: those of their bank, or of the
    accounts that their token is bound to. Raise `Refused(FORBIDDEN)` for a supervisor.
    """
    if viewer.is_customer:
        return APPROVALS.c.account.in_(sorted(viewer.accounts))
    if viewer.staff_bank is None:
        raise Refused(
            RejectReason.FORBIDDEN,
            "Approvals are visible only to a bank's own staff and to the account's holders.",
        )
    return APPROVALS.c.bank == viewer.staff_bank


def list_approvals(
    snapshot: ReadSnapshot, viewer: Viewer, is_open: bool, cursor: int | None, now_ms: int
) -> ApprovalPage:
    """Return a page of the approvals that still lack signatures, or of all the others."""
    open_condition = APPROVALS.c.open_until_ms > now_ms
    query = select(APPROVALS).where(
        visibility_condition(viewer), open_condition if is_open else not_(open_condition)
    )
    if cursor is not None:
        query = query.where(APPROVALS.c.number < cursor)
    rows = snapshot.connection.execute(
        query.order_by(APPROVALS.c.number.desc()).limit(PAGE_SIZE + 1)
    ).all()
    views = tuple(
        build_view(snapshot, viewer, approval, now_ms)
        for approval in decrypt_approvals(_require_vault(snapshot), rows[:PAGE_SIZE])
    )
    next_cursor = rows[PAGE_SIZE - 1].number if len(rows) > PAGE_SIZE else None
    return ApprovalPage(views, next_cursor, snapshot.as_of)


def get_approval(snapshot: ReadSnapshot, viewer: Viewer, id_text: str, now_ms: int) -> ApprovalView:
    """Return the approval whose id starts with `id_text`, or raise `Refused`."""
    prefix = id_text.strip().lower().removeprefix("0x")
    is_hex = all(character in hexdigits for character in prefix)
    if not is_hex or not ID_DIGITS_MIN <= len(prefix) <= 64:
        raise Refused(
            RejectReason.BAD_FIELD, f"An approval's id has {ID_DIGITS_MIN} to 64 hex digits."
        )
    min_digest = bytes.fromhex(prefix.ljust(64, "0"))
    max_digest = bytes.fromhex(prefix.ljust(64, "f"))
    query = select(APPROVALS).where(
        visibility_condition(viewer), APPROVALS.c.digest.between(min_digest, max_digest)
    )
    matches = decrypt_approvals(
        _require_vault(snapshot), snapshot.connection.execute(query.limit(2))
    )
    if not matches:
        raise Refused(RejectReason.NOT_FOUND, "None of your approvals has this id.")
    if len(matches) > 1:
        raise Refused(RejectReason.BAD_FIELD, "Several approvals match. Give the whole id.")
    return build_view(snapshot, viewer, matches[0], now_ms)


def build_view(
    snapshot: ReadSnapshot, viewer: Viewer, approval: StoredApproval, now_ms: int
) -> ApprovalView:
    """Look up an approval's outcome on the ledger, and return it with its state."""
    transaction = approval.transaction
    payment = find_payment_by_key(
        snapshot, viewer, AccountId(transaction.account), PaymentId(transaction.id)
    )
    if payment is not None:
        state = _state_on_ledger(snapshot, approval, payment)
    elif approval.is_complete:
        # Only a block after the deadline proves that the transaction can no longer be ordered.
        has_expired = snapshot.as_of.time_ms > transaction.valid_until_ms
        state = ApprovalState.EXPIRED if has_expired else ApprovalState.APPROVED
    elif approval.is_closed:
        is_declined = approval.steps[-1].action is StepAction.DECLINED
        state = ApprovalState.DECLINED if is_declined else ApprovalState.OUTDATED
    else:
        has_expired = max(now_ms, snapshot.as_of.time_ms) >= transaction.valid_until_ms
        state = ApprovalState.EXPIRED if has_expired else ApprovalState.WAITING
    names = resolve_pseudonyms(snapshot.vault, (step.author for step in approval.steps))
    return ApprovalView(approval, state, payment, names, snapshot.as_of)


def _state_on_ledger(
    snapshot: ReadSnapshot, approval: StoredApproval, payment: IndexedPayment
) -> ApprovalState:
    payments = snapshot.tables.payments.c
    query = select(payments.digest_end).where(payments.position == payment.place.position)
    if snapshot.connection.scalar(query.limit(1)) != id_suffix(approval.digest):
        return ApprovalState.SUPERSEDED
    if payment.status == Status.SETTLED:
        return ApprovalState.SETTLED
    if payment.status == Status.REJECTED:
        return ApprovalState.REJECTED
    return ApprovalState.EXPIRED if payment.status == Status.EXPIRED else ApprovalState.PENDING


def _require_vault(snapshot: ReadSnapshot) -> Vault:
    return require_present(snapshot.vault, "approvals require the key database")
