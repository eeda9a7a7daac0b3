"""The contracts that set an asset's calendar and extend a business day.

The rules for combining days are in `tallystick.network.proofs.business_calendar`, so that readers
of the blocks can follow the calendar with the same code.
"""

from msgspec.structs import replace

from tallystick.contracts import outcomes
from tallystick.contracts.attestations import has_two_approvals
from tallystick.contracts.authorization import may_issue
from tallystick.contracts.outcomes import Decision, rejected
from tallystick.contracts.reviewers import may_decide
from tallystick.contracts.roles import is_governor
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    CalendarRecord,
    calendar_digest,
    calendar_key,
    with_days,
    with_extension,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.queues import ExtendDay, SetCalendar


def set_calendar(working: WorkingSet, wish: SetCalendar, sender: Account) -> Decision:
    """Replace the days that have not opened yet.

    Rejects with the first that applies of UNKNOWN_ASSET, NOT_PERMITTED, STALE and
    CALENDAR_CONFLICT.
    """
    asset = working.assets[wish.asset]
    if asset is None:
        return outcomes.UNKNOWN_ASSET
    if not (may_issue(sender, asset) or is_governor(working, wish.account)):
        return outcomes.NOT_PERMITTED
    current = working.queues.calendar(wish.asset)
    if wish.replaces != calendar_digest(current):
        return outcomes.STALE
    return _store(working, wish, with_days(current, wish.days, working.time_ms))


def extend_day(working: WorkingSet, wish: ExtendDay, sender: Account) -> Decision:
    """Postpone the cut-offs and the close of a day that has not closed.

    An operator is the governor, or the root account or a reviewer of the asset's issuer. Rejects
    with the first that applies of UNKNOWN_ASSET, NOT_PERMITTED, ENDORSEMENT_MISSING and
    CALENDAR_CONFLICT.
    """
    asset = working.assets[wish.asset]
    if asset is None:
        return outcomes.UNKNOWN_ASSET
    if not _is_operator(working, wish.account, asset.issuer):
        return outcomes.NOT_PERMITTED
    appoints = may_issue(sender, asset) or is_governor(working, wish.account)
    may_cosign = _is_operator(working, wish.cosigner, asset.issuer)
    if not has_two_approvals(working, wish, trusts_keys=appoints, may_cosign=may_cosign):
        return rejected(RejectReason.ENDORSEMENT_MISSING)
    current = working.queues.calendar(wish.asset)
    return _store(working, wish, with_extension(current, wish, working.time_ms))


def _is_operator(working: WorkingSet, name: bytes, issuer: int) -> bool:
    account = working.accounts[name]
    if account is None:
        return False
    is_reviewer = account.participant == issuer and may_decide(working, name, account)
    return is_reviewer or is_governor(working, name)


def _store(
    working: WorkingSet, wish: SetCalendar | ExtendDay, calendar: CalendarRecord | None
) -> Decision:
    if calendar is None:
        return rejected(RejectReason.CALENDAR_CONFLICT)
    signed = replace(calendar, height=working.height, account=wish.account, id=wish.id)
    working.queues.calendars[wish.asset] = signed
    working.queues.stopped.clear()
    working.written[calendar_key(wish.asset)] = CALENDAR_RECORD.encode(signed)
    return outcomes.SETTLED
