"""Describes a survey's unfinished work for the operator."""

from collections.abc import Iterator
from typing import NamedTuple

from tallystick.services.reserve.decisions import Redemption, Step, Use, decide_withdrawal
from tallystick.services.reserve.step_keys import parse_redemption_note
from tallystick.services.reserve.survey import OpenEntry, OpenWithdrawal, Survey


class OpenItem(NamedTuple):
    """One line of `tallystick reserve status`."""

    kind: str
    id: str
    amount_minor: int
    state: str
    is_scheduled: bool = False
    """Whether it only waits for the RTGS to open, which is no reason for an alert."""


def iter_open_items(survey: Survey) -> Iterator[OpenItem]:
    for credit in survey.entries:
        if credit.facts.use is Use.UNUSED:
            entry = credit.entry
            yield OpenItem("entry", entry.reference, entry.amount_minor, _describe_entry(credit))
    for item in survey.withdrawals:
        facts, position = item.facts, item.withdrawal.position
        if decide_withdrawal(facts, is_stopped=False) is not Step.FINISH:
            is_scheduled = facts.is_registered and not (facts.is_rtgs_open or facts.is_held)
            state = "waits for the RTGS to open" if is_scheduled else _describe_withdrawal(item)
            yield OpenItem("withdrawal", position, facts.amount_minor, state, is_scheduled)
    if survey.waiting_minor:
        state = "belongs to further held withdrawals and rejected refunds, which take turns"
        yield OpenItem("balance", "postponed", survey.waiting_minor, state)
    if survey.stray_minor:
        state = "is in the issuer's account, but belongs to no known withdrawal"
        if survey.stray_minor < 0:
            state = "is missing from the issuer's account"
        yield OpenItem("balance", "issuer", survey.stray_minor, state)


def _describe_entry(item: OpenEntry) -> str:
    if item.rejection:
        return f"was rejected by the ledger ({item.rejection}), and will be retried"
    if item.facts.is_funding:
        return "is to be issued"
    if item.entry.amount_minor < 0:
        return "is a debit that no payout explains"
    if item.entry.funder:
        return f"comes from {item.entry.funder!r}, which is not a member's registered account"
    return "is a reversal, or has no camt.054 that names the debited account"


def _describe_withdrawal(item: OpenWithdrawal) -> str:
    if item.facts.is_held:
        return "is blocked in the issuer's account"
    if item.rejection:
        return f"was rejected by the ledger ({item.rejection}), and will be retried"
    redemption, day, _ = parse_redemption_note(item.withdrawal.redemption_note)
    if redemption is not Redemption.FOR_PAYOUT:
        return "is to be paid out" if item.facts.is_registered else "is to be refunded"
    payout = f"payout {item.keys.payout_id} of {day}"
    if item.facts.is_debited:
        return f"is paid by {payout}"
    if item.facts.is_day_reconciled and item.facts.ending is Use.UNUSED:
        return f"can be refunded, because the camt.053 lacks {payout}"
    return f"waits for the debit of {payout} (camt.025: {', '.join(item.codes) or 'none'})"
