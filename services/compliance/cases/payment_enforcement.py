"""Reads what the ledger has done with a stopped payment, and describes what is still missing.

The fraud service acts on these facts and the case shows them, so a step that a reviewer performs by
hand counts like one of the service, and a restore repeats nothing.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import cache, lru_cache, partial
from itertools import pairwise
from typing import Any, Final, Literal

from sqlalchemy import ColumnElement, Row, Select, select

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.network.proofs.governance_records import ISSUER
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import INTERIM_STATUSES, OUTCOME, Status
from tallystick.network.proofs.uetr_ids import derive_return_ids
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.compliance.cases.credit_legs import match_messages, read_credit_legs
from tallystick.services.compliance.cases.freezes import has_plain_freeze
from tallystick.services.compliance.cases.unlisted_hits import NO_MESSAGE, derive_hit_id
from tallystick.services.compliance.screening.hits import HitState
from tallystick.services.compliance.screening.requests import inbound_message_key
from tallystick.services.compliance.screening.stopped_payments import (
    FINAL_STATES,
    StoppedPayment,
    load_payment_hit_states,
)
from tallystick.services.database.blocks.block_ranges import load_stored_range
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.markers import marker_condition
from tallystick.services.database.queries.account_history import read_balances
from tallystick.services.database.queries.bank_accounts import (
    get_role_holders,
    list_pooled_accounts,
)
from tallystick.services.database.queries.name_lookup import (
    lookup_account_number,
    lookup_asset_number,
)
from tallystick.services.database.queries.rejection_advice import describe_reason_code
from tallystick.services.database.queries.restriction_lookup import (
    reference_condition,
    sum_restrictions,
)
from tallystick.services.database.queries.running_totals import fetch_running_totals
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.database.tables.ledger import Tables, id_suffix
from tallystick.services.database.tables.screening import REQUESTS
from tallystick.services.database.visibility import Viewer
from tallystick.wallet.core.reserve_steps import (
    ATTEMPTS_MAX,
    derive_attempt_id,
    derive_redemption_key,
)

Outcome = Literal["unordered", "pending", "settled", "failed"]
UNFUNDED: Final = RejectReason.INSUFFICIENT_FUNDS.code
MANUAL_RELEASE: Final = b"by-hand:"
"""Starts the id of the lift that releases a credit without its message."""
_STILL_PENDING: Final = "The payment is still pending on the ledger."
_NOT_BLOCKED: Final = (
    "The amount is not blocked yet. If this persists, see the fraud service's log."
)
_NOT_RETURNED: Final = "The return has not settled yet."
_NOT_RELEASED: Final = "The payment is not released yet."
_STILL_FROZEN: Final = (
    "The account's debits are still stopped. Unless there is another reason, reviewers must lift "
    "that on its controls page."
)
_NOT_LIFTED: Final = (
    "This withdrawal was already redeemed, so its block holds other banks' money. Do not seize it."
)
_BY_HAND: Final = (
    "A reviewer can block it with `tallystick controls block` and its reference, except on a root "
    "account."
)


@dataclass(frozen=True, slots=True)
class Enforcement:
    """A stopped payment, its hits, and its traces on the ledger."""

    payment: StoppedPayment
    hits: dict[bytes, HitState]
    outcome: Outcome
    """That of an outgoing payment, or of the return of an incoming one."""
    was_pending: bool
    """Whether it waited on the ledger, or a marker took the id of a customer's own payment."""
    is_pooled: bool
    """Whether the account is the bank's root account or settlement account."""
    has_message: bool
    """Whether the gateway has the undelivered message of an incoming payment."""
    placed_minor: int
    """The largest amount that was ever blocked for the payment."""
    blocked_minor: int
    seized_minor: int
    read_free_minor: Callable[[], int]
    is_delivered: bool = False
    """Whether a credit that was held for lacking its message has had that message delivered.
    Only a snapshot with a vault can show that.
    """
    is_returnable: bool = False
    """Whether the gateway can write a pacs.004 that identifies this payment."""
    is_unfunded_debit: bool = False
    """Whether it left the queue unfunded, so that a block would take other customers' money."""
    has_freeze_instead: bool = False
    """Whether the amount was never blocked in full, and a plain freeze stops the account."""
    is_withdrawal: bool = False
    """Whether it was paid to the issuer's account, and so may have been paid out in an RTGS."""
    is_redeemed: bool = False
    """Whether it is a withdrawal whose money has left, so that a block would hold other banks'."""

    @property
    def free_minor(self) -> int:
        """The account's balance less all blocked amounts. It is negative if they exceed it.

        It adds up every block of the account, so it is read on first use, from the open snapshot.
        """
        return self.read_free_minor()

    @property
    def is_cleared(self) -> bool:
        """Whether all hits are cleared. An erased hit is not."""
        return set(self.hits.values()) == {"cleared"}

    @property
    def lacks_block(self) -> bool:
        """Whether the payment's money is back or has arrived, and was never blocked in full."""
        if self.placed_minor >= self.payment.amount_minor or self.is_cleared:
            return False
        if self.payment.is_incoming:
            return self.payment.state == "held" and not self.is_redeemed
        # The ledger itself blocks what a customer has when it declines their payment.
        return self.outcome == "failed" and (self.was_pending or self.is_pooled)

    @property
    def is_in_progress(self) -> bool:
        """Whether a step is outstanding that the services take unaided, and that has not failed."""
        automatic_steps = _STILL_PENDING, _NOT_BLOCKED, _NOT_RETURNED, _NOT_RELEASED
        return self.describe_outstanding_step() in automatic_steps

    def find_return_error(self) -> str:
        """Return why an incoming payment cannot be returned, or ""."""
        states = set(self.hits.values())
        if "open" in states or "confirmed" not in states:
            return "Confirm the hit first. A payment is not returned while a hit is undecided."
        if self.is_withdrawal:
            return "A payment to the issuer's account is not returned: it may have been paid out."
        if not self.is_returnable or not derive_return_ids(self.payment.payment):
            return "Only a pacs.008 or pacs.009 with a message or a unique UETR can be returned."
        if self.outcome != "unordered":
            return "The ledger already has a return of this payment, or its rejection."
        if self.is_pooled and self.seized_minor:
            return "The amount was seized, so it cannot be returned."
        if not self.is_pooled and self.seized_minor < self.payment.amount_minor:
            return "Seize the amount first. The gateway pays a return from the bank's own account."
        return ""

    def describe_outstanding_step(self) -> str:
        """Return what the ledger has not done yet and why, or "" if nothing is outstanding."""
        payment = self.payment
        if payment.state in FINAL_STATES:
            return _STILL_FROZEN if self.has_freeze_instead and self.is_cleared else ""
        if self.lacks_block:
            return self._describe_missing_block()
        if payment.is_incoming:
            step = self._describe_incoming_step()
        elif self.outcome == "pending" and ("confirmed" in self.hits.values() or payment.refusal):
            step = _STILL_PENDING
        else:
            return ""
        if step and payment.refusal:
            return f"{step} The last attempt was refused. {describe_reason_code(payment.refusal)}"
        return step

    def _describe_missing_block(self) -> str:
        refusal = self.payment.refusal
        if not self.payment.is_incoming and not self.was_pending:
            blocked = "only a part of its amount" if self.placed_minor else "nothing"
            return (
                f"The ledger rejected the payment and blocked {blocked}, for example because the "
                f"account lacked free funds. {_BY_HAND}"
            )
        if self.is_unfunded_debit:
            return f"The account lacked the funds, so the amount is not blocked. {_BY_HAND}"
        if refusal == UNFUNDED:
            cause = "The account lacks the funds, so the amount is not blocked."
            if self.payment.is_incoming:
                cause = "The money was spent before it could be blocked."
            return f"{cause} The fraud service blocks it once the account has enough free funds."
        if refusal:
            cause = describe_reason_code(refusal)
            if self.has_freeze_instead:
                cause += " The account's debits are stopped instead."
            return f"The ledger refused to block the amount. {cause} {_BY_HAND}"
        return _NOT_BLOCKED

    def _describe_incoming_step(self) -> str:
        if self.is_redeemed and not self.is_cleared:
            return _NOT_LIFTED if self.blocked_minor else ""
        if self.payment.state != "held":
            if self.outcome == "failed":
                block = "still" if self.blocked_minor else "no longer"
                return (
                    f"The ledger or the gateway rejected the return, and the amount is {block} "
                    "blocked. The return's pacs.002 has the reason."
                )
            if self.payment.state == "returning" and self.free_minor < self.blocked_minor:
                return "The return needs free funds. Fund the account, or lift the block."
            return _NOT_RETURNED
        if self.is_cleared:
            if self.seized_minor:
                return "The amount was seized, so the payment is not delivered."
            return _NOT_RELEASED
        if self.blocked_minor + self.seized_minor < self.payment.amount_minor:
            return (
                "The block was lifted. If the database was restored, ask your payment hub whether "
                f"it has received the payment before you decide. {_BY_HAND}"
            )
        if self.free_minor < 0 < self.blocked_minor:
            return (
                "The money was spent before it could be blocked. The block stops the account's "
                "debits until its balance covers the amount."
            )
        return ""


def read_enforcement(snapshot: ReadSnapshot, payment: StoppedPayment) -> Enforcement:
    """Read the state of one stopped payment."""
    return read_enforcements(snapshot, [payment])[0]


def read_enforcements(
    snapshot: ReadSnapshot, payments: Sequence[StoppedPayment]
) -> list[Enforcement]:
    """Read the states of stopped payments, and each account's free funds at most once."""
    if not payments:
        return []
    read_free = cache(partial(_read_free_minor, snapshot))
    return [_read_traces(snapshot, payment, read_free) for payment in payments]


def _read_traces(
    snapshot: ReadSnapshot,
    payment: StoppedPayment,
    read_free: Callable[[int, bytes, str], int],
) -> Enforcement:
    connection = snapshot.connection
    waits = snapshot.tables.waits.c
    wait_states = connection.scalars(select(waits.state).filter_by(digest=payment.digest)).all()
    request_key = inbound_message_key(payment.payer, payment.payment)
    request_query = select(REQUESTS.c.bank).filter_by(key=request_key)
    pooled_accounts = list_pooled_accounts(snapshot, payment.bank)
    if payment.is_incoming:
        outcome, position = _read_return_outcome(snapshot, payment, pooled_accounts), -1
    else:
        outcome, position = _read_outcome(snapshot, payment)
    is_overtaken = outcome == "unordered" and _has_lost_id_to_marker(snapshot, payment)
    placed_minor, blocked_minor, seized_minor = _read_blocks(snapshot, payment, position)
    hits = load_payment_hit_states(connection, payment)
    is_returnable = has_message = connection.scalar(request_query) is not None
    is_delivered = False
    if derive_hit_id(NO_MESSAGE, payment.digest) in hits:
        is_returnable = has_unique_uetr(snapshot, payment)
        is_delivered = _is_message_delivered(snapshot, payment)
    is_withdrawal = (
        payment.is_incoming
        and payment.account not in pooled_accounts
        and payment.account == get_role_holders(snapshot, payment.bank).get(ISSUER)
    )
    is_pooled = payment.account in pooled_accounts
    is_unfunded_debit = has_freeze_instead = False
    if placed_minor < payment.amount_minor:
        if not is_pooled:
            has_freeze_instead = has_plain_freeze(snapshot, payment.bank, payment.account)
        elif not payment.is_incoming and outcome == "failed" and PendingState.QUEUED in wait_states:
            is_unfunded_debit = not _was_funded(snapshot, payment, position)
    return Enforcement(
        payment=payment,
        hits=hits,
        outcome="failed" if is_overtaken else outcome,
        was_pending=bool(wait_states) or (is_overtaken and not is_pooled),
        is_pooled=is_pooled,
        has_message=has_message,
        is_delivered=is_delivered,
        is_returnable=is_returnable,
        placed_minor=placed_minor,
        blocked_minor=blocked_minor,
        seized_minor=seized_minor,
        read_free_minor=partial(read_free, payment.bank, payment.account, payment.asset),
        is_unfunded_debit=is_unfunded_debit,
        has_freeze_instead=has_freeze_instead,
        is_withdrawal=is_withdrawal,
        is_redeemed=is_withdrawal and _is_redeemed(snapshot, payment),
    )


def _is_redeemed(snapshot: ReadSnapshot, payment: StoppedPayment) -> bool:
    """Return whether one of the reserve service's attempts to redeem a withdrawal has settled."""

    def load_rows(payer: bytes, id_: bytes) -> list[Row[*tuple[Any, ...]]]:
        rows = _load_outcomes(snapshot, snapshot.tables.payments.c.id_end == id_suffix(id_))
        return [row for row in rows if (row.payer, row.id) == (payer, id_)]

    rows = load_rows(payment.payer, payment.payment)
    positions = [row.position for row in rows if row.status == Status.SETTLED]
    if not positions:
        return False
    credit = decode_position(positions[-1])
    position = f"{credit.height}-{credit.index}"
    key = derive_redemption_key(payment.account.hex(), payment.asset, position)
    for attempt in range(ATTEMPTS_MAX):
        if not (rows := load_rows(payment.account, derive_attempt_id(key, attempt))):
            break
        if any(row.status == Status.SETTLED for row in rows):
            return True
    return False


def has_unique_uetr(snapshot: ReadSnapshot, payment: StoppedPayment) -> bool:
    """Return whether the bank has received no other payment with this one's UETR."""
    rows = _load_outcomes(snapshot, snapshot.tables.payments.c.id_end == id_suffix(payment.payment))
    return [row.status for row in rows if row.payee_bank == payment.bank].count(Status.SETTLED) == 1


def _is_message_delivered(snapshot: ReadSnapshot, payment: StoppedPayment) -> bool:
    """Return whether the hub has the message that fits a credit, whose hit opened meanwhile."""
    if snapshot.vault is None:
        return False
    is_payment = snapshot.tables.payments.c.digest_end == id_suffix(payment.digest)
    terms = payment.payer, payment.payment, payment.account, payment.amount_minor
    legs = [
        leg
        for leg in read_credit_legs(snapshot, payment.bank, is_payment)
        if (leg.payer, leg.id, leg.payee, leg.amount_minor) == terms
    ]
    matches = match_messages(snapshot, snapshot.vault, legs)
    keys = [leg.message_key for leg, message in matches if message is not None]
    query = select(PASSED.c.key).where(PASSED.c.key.in_(keys), PASSED.c.delivered_ms.is_not(None))
    return snapshot.connection.scalar(query) is not None


def was_released_manually(snapshot: ReadSnapshot, payment: StoppedPayment) -> bool:
    """Return whether the ledger records a credit's release for crediting by hand."""
    table = snapshot.tables.controls.restrictions
    lifts = select(table.c.position).filter_by(flags=0, kind=NUMBER_BY_KIND[Restrict])
    lifts = lifts.where(reference_condition(table, payment.bank, payment.account, [payment.digest]))
    return any(
        OUTCOME.decode_trusted(block.outcomes[lift.index]).id.startswith(MANUAL_RELEASE)
        for lift in map(decode_position, snapshot.connection.scalars(lifts).all())
        for block in load_stored_range(snapshot.connection, lift.height).run.blocks
        if block.header.height == lift.height
    )


def _read_outcome(snapshot: ReadSnapshot, payment: StoppedPayment) -> tuple[Outcome, int]:
    """Return the latest outcome of an outgoing payment, and its position."""
    is_payment = snapshot.tables.payments.c.digest_end == id_suffix(payment.digest)
    rows = [row for row in _load_outcomes(snapshot, is_payment) if row.payer == payment.account]
    if not rows:
        return "unordered", -1
    if any(row.status == Status.SETTLED for row in rows):
        return "settled", -1
    return "pending" if rows[-1].status in INTERIM_STATUSES else "failed", rows[-1].position


def _has_lost_id_to_marker(snapshot: ReadSnapshot, payment: StoppedPayment) -> bool:
    """Return whether a marker, which nodes order without screening, ended an outgoing payment."""
    if payment.is_incoming:
        return False
    table = snapshot.tables.payments
    is_marker = marker_condition(table) & (table.c.reason == RejectReason.SAME_ACCOUNT.number)
    rows = _load_outcomes(snapshot, is_marker & (table.c.id_end == id_suffix(payment.payment)))
    return any((row.payer, row.id) == (payment.account, payment.payment) for row in rows)


def _read_return_outcome(
    snapshot: ReadSnapshot, payment: StoppedPayment, pooled_accounts: Collection[bytes]
) -> Outcome:
    """Return the outcome of an incoming payment's return.

    Any account can use a return's id, and any payer can reuse a UETR. A return therefore follows
    the credit and pays its whole amount back. Another use of the id by the bank's own account
    counts as a failure, because no return can have that id any more.
    """
    ids = derive_return_ids(payment.payment)
    payments = snapshot.tables.payments.c
    suffixes = {id_suffix(id_) for id_ in (payment.payment, *ids)}
    rows = _load_outcomes(snapshot, payments.id_end.in_(suffixes))
    credit = payment.payer, payment.payment, Status.SETTLED
    credit_position = min(
        (row.position for row in rows if (row.payer, row.id, row.status) == credit), default=-1
    )
    rows = [row for row in rows if row.id in ids and row.payer_bank == payment.bank]
    earlier_ids = {(row.payer, row.id) for row in rows if row.position < credit_position}
    repayment = payment.payer, payment.asset, payment.amount_minor
    statuses = [
        row.status
        for row in rows
        if (row.payee, row.asset, row.amount_minor) == repayment
        and (row.payer, row.id) not in earlier_ids
        # A gateway may pay from another account, but only after officers have ordered the return.
        and (row.payer in pooled_accounts or payment.state != "held")
    ]
    if Status.SETTLED in statuses:
        return "settled"
    if statuses and statuses[-1] in INTERIM_STATUSES:
        return "pending"
    is_id_used = bool(statuses) or any(row.payer in pooled_accounts for row in rows)
    return "failed" if is_id_used else "unordered"


def _load_outcomes(
    snapshot: ReadSnapshot, condition: ColumnElement[bool]
) -> Sequence[Row[*tuple[Any, ...]]]:
    """Return the rows of `payments` that meet a condition, in ledger order."""
    return snapshot.connection.execute(_select_outcomes(snapshot.tables).where(condition)).all()


@lru_cache(maxsize=2)
def _select_outcomes(tables: Tables) -> Select[*tuple[Any, ...]]:
    payments, accounts, assets = tables.payments.c, tables.accounts.c, tables.assets.c
    is_payer = accounts.number == payments.payer
    query = select(
        *payments["position", "id", "status", "amount_minor"],
        select(accounts.account).where(is_payer).label("payer"),
        select(accounts.participant).where(is_payer).label("payer_bank"),
        select(accounts.account).where(accounts.number == payments.payee).label("payee"),
        select(accounts.participant).where(accounts.number == payments.payee).label("payee_bank"),
        select(assets.code).where(assets.number == payments.asset).label("asset"),
    )
    # A transaction that reuses the id is rejected, and says nothing about the one that has it.
    return query.where(payments.reason != RejectReason.ID_TAKEN.number).order_by(payments.position)


def _read_blocks(
    snapshot: ReadSnapshot, payment: StoppedPayment, end_position: int
) -> tuple[int, int, int]:
    """Return the largest, the current and the seized amount of a payment's block."""
    table = snapshot.tables.controls.restrictions
    query = select(table).filter_by(by_authority=False)
    overflow = query.filter_by(reference=OVERFLOW_REFERENCE, position=end_position)
    if not payment.is_incoming and snapshot.connection.execute(overflow).first():
        return payment.amount_minor, payment.amount_minor, 0
    query = query.where(reference_condition(table, payment.bank, payment.account, [payment.digest]))
    query = query.where(table.c.asset.in_((payment.asset, "")))
    versions = snapshot.connection.execute(query.order_by(table.c.position, table.c.step)).all()
    seized_minor = sum(
        max(0, before.amount_minor - after.amount_minor)
        for before, after in pairwise(versions)
        if after.kind == NUMBER_BY_KIND[Seize]
    )
    return (
        max((row.amount_minor for row in versions), default=0),
        sum(row.amount_minor for row in versions if row.ended is None),
        seized_minor,
    )


def _was_funded(snapshot: ReadSnapshot, payment: StoppedPayment, position: int) -> bool:
    """Return whether the account's free funds covered a payment at a ledger position."""
    groups = sum_restrictions(snapshot.connection, snapshot.tables, payment.account, position)
    blocked_minor = sum(group.amount_minor for group in groups if group.asset == payment.asset)
    account = lookup_account_number(snapshot, payment.account)
    asset = lookup_asset_number(snapshot, payment.asset)
    balance_minor = fetch_running_totals(snapshot, account, asset, position).balance_minor
    return payment.amount_minor <= balance_minor - blocked_minor


def _read_free_minor(snapshot: ReadSnapshot, bank: int, account: bytes, asset: str) -> int:
    groups = sum_restrictions(snapshot.connection, snapshot.tables, account)
    blocked_minor = sum(group.amount_minor for group in groups if group.asset == asset)
    viewer = Viewer("screening", participant=bank)
    balance_minor = sum(
        balance.balance_minor
        for balance in read_balances(snapshot, viewer, account)
        if balance.asset.code == asset
    )
    return balance_minor - blocked_minor
