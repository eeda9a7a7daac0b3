"""The contracts that group a bank's accounts into customers and, from level 9, undo a link."""

from collections.abc import Sequence
from typing import Final, Literal

from msgspec import Struct

from tallystick.common.errors import require_present
from tallystick.contracts import outcomes
from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.reviewers import are_duties_separated, list_reviewers, may_manage_account
from tallystick.contracts.roles import get_bank_role_holder, get_limit_author, get_role_holder
from tallystick.contracts.second_approvals import approve_change
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.governance_records import NOTICE_MS
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Height, LinkCustomer, TimeMs, UnlinkCustomer

LATE_LINK: Final = b"late-link/"
"""+ a customer's pseudonym and an account → `LateLink`."""

WORK_ROLE_HOLDERS: Final = 20
"""The metered cost of looking up the holder of every role."""


class LateLink(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A link to a customer who was already under an order, and until when it can be undone."""

    format: Literal[1]
    height: Height
    until_ms: TimeMs


LATE_LINK_RECORD: Final = Codec(LateLink, bytes_max=32)


def link_customer(working_set: WorkingSet, transaction: LinkCustomer, sender: Account) -> Decision:
    """Assign accounts of the sender's bank to a customer, and add their totals to the customer's.

    Linking an account to the same customer again has no effect. Rejects with the first that applies
    of NOT_PERMITTED, ALREADY_LINKED, TOO_MANY_ACCOUNTS, TOO_MANY_COUNTERS and
    SECOND_APPROVAL_NEEDED.
    """
    controls = working_set.controls
    for holder_id in transaction.holders:
        holder = working_set.accounts[holder_id]
        is_customer = holder is not None and holder.serial != ROOT_SERIAL
        if not (
            is_customer and may_manage_account(working_set, transaction.account, sender, holder_id)
        ):
            return outcomes.NOT_PERMITTED
    states = {holder_id: controls.get_account_state(holder_id) for holder_id in transaction.holders}
    if any(state.customer not in (b"", transaction.customer) for state in states.values()):
        return rejected_decision(RejectReason.ALREADY_LINKED)
    customer = controls.get_customer_state(sender.participant, transaction.customer)
    unlinked_ids = [
        holder_id for holder_id in transaction.holders if not states[holder_id].customer
    ]
    if len(customer.members) + len(unlinked_ids) > bounds.CUSTOMER_ACCOUNTS_MAX:
        return rejected_decision(RejectReason.TOO_MANY_ACCOUNTS)
    counter_count = sum(states[holder_id].count_counters_to_merge() for holder_id in unlinked_ids)
    if working_set.level.cost > 1 and counter_count > bounds.LINKED_COUNTERS_MAX:
        return rejected_decision(RejectReason.TOO_MANY_COUNTERS)
    if unlinked_ids and _needs_two_people(working_set, sender.participant, customer, unlinked_ids):
        effect = "link", transaction.customer, unlinked_ids, customer.restrictions
        if error := approve_change(working_set, transaction, sender, effect):
            return rejected_decision(error)
    is_late = working_set.level.separates_duties and _list_order_heights(customer)
    for holder_id in unlinked_ids:
        if is_late:
            record = LateLink(1, working_set.height, working_set.time_ms + NOTICE_MS)
            key = LATE_LINK + transaction.customer + holder_id
            working_set.written_records[key] = LATE_LINK_RECORD.encode(record)
        holder = require_present(
            working_set.accounts[holder_id], "an account to link does not exist"
        )
        controls.link_account(holder_id, transaction.customer, dict(holder.balances))
    return outcomes.SETTLED


def _needs_two_people(
    working_set: WorkingSet, bank: int, customer: ControlState, joining_ids: Sequence[bytes]
) -> bool:
    """Return whether a link restricts an account, or involves a reviewer or a role holder.

    One such account is enough, because the others could be appointed or frozen afterwards.
    """
    if not are_duties_separated(working_set, bank):
        return False
    if customer.restrictions:
        return True
    working_set.meter.work += WORK_ROLE_HOLDERS
    appointed_ids = {
        *list_reviewers(working_set, bank),
        *(get_bank_role_holder(working_set, bank, role) for role in working_set.level.bank_roles),
        *(get_role_holder(working_set, role) for role in working_set.level.roles),
        *(get_limit_author(working_set, scope) for scope in (bank, None)),
    }
    return not appointed_ids.isdisjoint((*customer.members, *joining_ids))


def unlink_customer(
    working_set: WorkingSet, transaction: UnlinkCustomer, sender: Account
) -> Decision:
    """Remove an account from its customer. Both keep the customer's rolling totals.

    Rejects with the first that applies of NOT_PERMITTED, NO_CUSTOMER, UNDER_ORDER, NOT_PERMITTED
    (for a restricted customer's last account) and SECOND_APPROVAL_NEEDED.
    """
    controls, holder_id = working_set.controls, transaction.holder
    if not may_manage_account(working_set, transaction.account, sender, holder_id):
        return outcomes.NOT_PERMITTED
    pseudonym = controls.get_account_state(holder_id).customer
    if not pseudonym:
        return rejected_decision(RejectReason.NO_CUSTOMER)
    customer = controls.get_customer_state(sender.participant, pseudonym)
    key = LATE_LINK + pseudonym + holder_id
    if order_heights := _list_order_heights(customer):
        # The authority relies on the links that it saw, and on those that have lasted.
        link = decode_record(LATE_LINK_RECORD, working_set.record(key))
        if (
            link is None
            or link.height <= max(order_heights)
            or link.until_ms <= working_set.time_ms
        ):
            return rejected_decision(RejectReason.UNDER_ORDER)
    if customer.restrictions and len(customer.members) == 1:
        return outcomes.NOT_PERMITTED  # no transaction could name these restrictions any more
    effect = "unlink", pseudonym, holder_id, customer.restrictions
    beneficiary = holder_id if customer.restrictions else None
    if error := approve_change(working_set, transaction, sender, effect, beneficiary):
        return rejected_decision(error)
    holder = require_present(working_set.accounts[holder_id], "a linked account does not exist")
    controls.unlink_account(holder_id, dict(holder.balances))
    working_set.delete(key)
    return outcomes.SETTLED


def _list_order_heights(customer: ControlState) -> list[int]:
    return [entry.height for entry in customer.restrictions if entry.by_authority]
