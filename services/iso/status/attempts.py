"""Decides which attempt of a payment a message belongs to, and whether its rejection is final.

`payment.payment_attempts` looks up the attempts and the markers of their missed dates.
"""

from collections.abc import Collection, Iterable
from datetime import date
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.uetr_ids import list_attempt_ids, next_attempt_id
from tallystick.services.iso.messages.execution_dates import value_date
from tallystick.services.iso.messages.message_ids import derive_message_key, get_uetr
from tallystick.services.iso.messages.payment_status import PENDING, Verdict
from tallystick.services.iso.status.comparison import (
    Evidence,
    LostRecord,
    compare_message,
    defers_to_id,
    get_id_status,
    has_failed,
)
from tallystick.services.iso.status.lookups import (
    Foreign,
    Lookup,
    Remembered,
    Unavailable,
    Unused,
    get_note,
)
from tallystick.services.iso.status.markers import MissedDate

_DATE_UNKNOWN: Final = Verdict(PENDING, None, "The outcome of the payment is not known yet.")
_DATE_NOT_RECEIVED: Final = Verdict(
    PENDING,
    None,
    "This UETR was rejected for an earlier value date, and has not been received with this one. It "
    "is safe to resend it: it is paid at most once.",
)
_DATE_LOST: Final = Verdict(
    PENDING,
    None,
    "This UETR has missed a value date whose record is lost. Resend the payment, and have an "
    "operator run `tallystick iso resolve`.",
)


def find_earliest_attempt(message: Message, key: bytes | None) -> bytes:
    """Return the id at which the search for a stored message's attempt starts.

    A message gets an attempt's id as its key only after every earlier attempt has provably failed,
    so their blocks are not needed again.
    """
    first_id = derive_message_key(message)
    return key if key and key in list_attempt_ids(first_id) else first_id


def follow_attempt(
    id_: bytes, message: Message, lookup: Lookup, date_marker: Lookup
) -> bytes | Lookup:
    """Return the next attempt's id if attempt `id_` has missed a date before the message's own.

    Otherwise return the lookup that decides for the message. An attempt whose date is lost counts
    as lost itself, because the message may or may not belong to it.
    """
    if not get_id_status(lookup).has_missed_date:
        return lookup
    if isinstance(date_marker, Remembered):
        return Remembered(False, date_marker.reason)
    if (missed_date := MissedDate.decode_note(get_note(date_marker))) is None:
        return Unavailable("The ledger has not confirmed which value date was missed.")
    is_later = value_date(message) > missed_date and get_uetr(message) is not None
    next_id = next_attempt_id(id_) if is_later else None
    return next_id or lookup


def confirm_rejection(
    rejection: Verdict, lookup: Lookup, is_resolved_as_paid: bool | None
) -> Verdict:
    """Return the status of a rejected message that `follow_attempt` has left at its own id.

    If that attempt is lost, the message may have been paid as the next one before a restore.
    """
    if isinstance(lookup, Remembered):
        if is_resolved_as_paid is False or (is_resolved_as_paid and defers_to_id(rejection)):
            return rejection  # the operator agrees with it
        evidence = Evidence(
            lookup, lost_record=LostRecord.ATTEMPT, is_resolved_as_paid=is_resolved_as_paid
        )
        return compare_message(evidence).verdict
    if isinstance(lookup, Unused) and rejection.has_missed_date:  # the validators were behind
        return get_id_status(lookup)
    return rejection


def find_dated_status(
    rejection: Verdict, day: date, date_marker: Lookup, unpaid_dates: Collection[date]
) -> Verdict:
    """Return the answer to a status request for a value date, if the latest attempt has missed one.

    `unpaid_dates` replace a lost marker. They are the dates of the attempt's own message and of
    those that an operator has resolved as not paid.
    """
    if isinstance(date_marker, Unused):
        return rejection
    if isinstance(date_marker, Remembered):
        return rejection if day <= max(unpaid_dates, default=date.min) else _DATE_LOST
    if (missed_date := MissedDate.decode_note(get_note(date_marker))) is None:
        return _DATE_UNKNOWN
    return rejection if day <= missed_date else _DATE_NOT_RECEIVED


def find_unpaid_objection(later_attempts: Iterable[Lookup], has_open_message: bool) -> str:
    """Return why an operator cannot resolve a message as not paid, or an empty string.

    The hub would refund the payment, so each later attempt must be provably unused or rejected.
    `has_open_message` says whether the store has a message that can still use one of their ids.
    """
    for lookup in later_attempts:
        if isinstance(lookup, Unavailable | Foreign):
            return f"the outcome of a later attempt is unknown: {lookup.reason}"
        if not (isinstance(lookup, Unused) or has_failed(lookup)):
            return "a later attempt has settled or is pending; once it has settled, use --paid"
    return "a later attempt is being paid; wait for its outcome" if has_open_message else ""


def may_have_next_attempt(lookup: Lookup) -> bool:
    """Return whether an attempt may have missed its value date, so that another may follow."""
    is_lost = isinstance(lookup, Remembered) and not lookup.is_settled
    return is_lost or isinstance(lookup, Unavailable) or get_id_status(lookup).has_missed_date
