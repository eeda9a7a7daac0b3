"""The contracts that set an asset's calendar and extend a business day.

The rules for combining days are in `tallystick.network.proofs.business_calendar`, so that readers
of the blocks can follow the calendar with the same code.
"""

from msgspec.structs import replace

from tallystick.contracts import outcomes
from tallystick.contracts.attestations import has_two_approvals
from tallystick.contracts.authorization import is_issuer_root
from tallystick.contracts.key_origins import has_established_keys
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.reviewers import can_review
from tallystick.contracts.roles import is_governor
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    CalendarRecord,
    apply_calendar_days,
    apply_day_extension,
    calendar_digest,
    calendar_key,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.queues import ExtendDay, SetCalendar


def set_calendar(working_set: WorkingSet, transaction: SetCalendar, sender: Account) -> Decision:
    """Replace the days that have not opened yet.

    Rejects with the first that applies of UNKNOWN_ASSET, NOT_PERMITTED, STALE and
    CALENDAR_CONFLICT.
    """
    asset = working_set.assets[transaction.asset]
    if asset is None:
        return outcomes.UNKNOWN_ASSET
    if not (is_issuer_root(sender, asset) or is_governor(working_set, transaction.account)):
        return outcomes.NOT_PERMITTED
    calendar = working_set.queues.get_calendar(transaction.asset)
    if transaction.replaces != calendar_digest(calendar):
        return outcomes.STALE
    new_calendar = apply_calendar_days(calendar, transaction.days, working_set.time_ms)
    return _store_calendar(working_set, transaction, new_calendar)


def extend_day(working_set: WorkingSet, transaction: ExtendDay, sender: Account) -> Decision:
    """Postpone the cut-offs and the close of a day that has not closed.

    An operator is the governor, or the root account or a reviewer of the asset's issuer. Rejects
    with the first that applies of UNKNOWN_ASSET, NOT_PERMITTED, ENDORSEMENT_MISSING and
    CALENDAR_CONFLICT.
    """
    asset = working_set.assets[transaction.asset]
    if asset is None:
        return outcomes.UNKNOWN_ASSET
    if not _may_manage_calendar(working_set, transaction.account, asset.issuer):
        return outcomes.NOT_PERMITTED
    can_appoint = is_issuer_root(sender, asset) or is_governor(working_set, transaction.account)
    trusts_keys = can_appoint and has_established_keys(working_set, transaction.account)
    may_cosign = _may_manage_calendar(working_set, transaction.cosigner, asset.issuer)
    is_approved = has_two_approvals(
        working_set, transaction, trusts_keys=trusts_keys, may_cosign=may_cosign
    )
    if not is_approved:
        return rejected_decision(RejectReason.ENDORSEMENT_MISSING)
    calendar = working_set.queues.get_calendar(transaction.asset)
    new_calendar = apply_day_extension(calendar, transaction, working_set.time_ms)
    return _store_calendar(working_set, transaction, new_calendar)


def _may_manage_calendar(working_set: WorkingSet, account_id: bytes, issuer: int) -> bool:
    account = working_set.accounts[account_id]
    if account is None:
        return False
    is_reviewer = account.participant == issuer and can_review(working_set, account_id, account)
    return is_reviewer or is_governor(working_set, account_id)


def _store_calendar(
    working_set: WorkingSet, transaction: SetCalendar | ExtendDay, calendar: CalendarRecord | None
) -> Decision:
    if calendar is None:
        return rejected_decision(RejectReason.CALENDAR_CONFLICT)
    record = replace(
        calendar, height=working_set.height, account=transaction.account, id=transaction.id
    )
    working_set.queues.calendars[transaction.asset] = record
    working_set.queues.stopped_accounts_cache.clear()
    working_set.written_records[calendar_key(transaction.asset)] = CALENDAR_RECORD.encode(record)
    return outcomes.SETTLED
